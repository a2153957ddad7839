{{- /* A Job cannot be changed, so its name ends in a hash of its pod. A changed pod gives a new Job. */}}
{{- define "mbi.job" }}
{{- $ := index . 0 }}
{{- $component := index . 1 }}
{{- $pod := include (printf "mbi.%sPod" $component) $ }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $.Release.Name }}-{{ $component }}-{{ sha256sum $pod | trunc 6 }}
  labels:
    {{- include "mbi.labels" $ | nindent 4 }}
    app.kubernetes.io/component: {{ $component }}
spec:
  backoffLimit: {{ index . 2 }}
  template:
    metadata:
      labels:
        app.kubernetes.io/instance: {{ quote $.Release.Name }}
        app.kubernetes.io/component: {{ $component }}
    spec: {{- $pod | nindent 6 }}
{{- end }}

{{- define "mbi.setupPod" -}}
{{ include "mbi.pod" . }}
restartPolicy: Never
serviceAccountName: {{ .Release.Name }}-setup
containers:
  - name: setup
    {{- include "mbi.container" . | nindent 4 }}
    args: [pod, trial, {{ quote .Release.Name }}, --validators, {{ quote .Values.trial.validators }}, --seed-file, /seed/seed]
    resources: {{ toJson .Values.observer.resources }}
    volumeMounts:
      - {name: seed, mountPath: /seed}
      - {name: token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount}
volumes:
  - {name: seed, secret: {secretName: {{ include "mbi.seedSecret" . | quote }}}}
  - {{ include "mbi.tokenVolume" . | indent 4 | trim }}
{{- end }}

{{- /* The benchmark sends its load to the first four validators, after they are ready. */}}
{{- define "mbi.benchmarkPod" -}}
{{- $urls := list }}
{{- range $index := until (int (min 4 .Values.trial.validators)) }}
{{- $urls = append $urls (printf "http://%s-validator-%d.%s-nodes:26101" $.Release.Name $index $.Release.Name) }}
{{- end -}}
{{ include "mbi.pod" . }}
restartPolicy: Never
initContainers:
  {{- range $index, $url := $urls }}
  - name: wait-{{ $index }}
    {{- include "mbi.container" $ | nindent 4 }}
    args: [wait, --node, {{ quote $url }}, --timeout, "1800"]
    resources: {{ toJson $.Values.observer.resources }}
  {{- end }}
containers:
  - name: benchmark
    {{- include "mbi.container" . | nindent 4 }}
    args:
      - bench
      - run
      - --report=/tmp/report
      {{- range $urls }}
      - --url={{ . }}
      {{- end }}
      {{- range .Values.trial.benchmark.args }}
      - {{ quote . }}
      {{- end }}
    env: [{name: MBI_KEYS, value: /accounts}]
    resources: {{ toJson .Values.observer.resources }}
    volumeMounts:
      - {name: accounts, mountPath: /accounts}
      - {name: tmp, mountPath: /tmp}
volumes:
  - {name: accounts, secret: {secretName: {{ .Release.Name }}-accounts, defaultMode: 0440}}
  - {name: tmp, emptyDir: {}}
{{- end }}

{{- if eq .Values.mode "trial" }}
# This Job creates the Secrets and the ConfigMap that a member would create by hand. The other pods wait for them.
{{- include "mbi.job" (list . "setup" 6) }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ .Release.Name }}-setup
  labels: {{- include "mbi.labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ .Release.Name }}-setup
  labels: {{- include "mbi.labels" . | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [configmaps, secrets], verbs: [create]}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ .Release.Name }}-founding], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ .Release.Name }}-setup
  labels: {{- include "mbi.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ .Release.Name }}-setup}
subjects:
  - {kind: ServiceAccount, name: {{ .Release.Name }}-setup, namespace: {{ quote .Release.Namespace }}}
{{- if .Values.trial.benchmark.enabled }}
---
{{- include "mbi.job" (list . "benchmark" 0) }}
{{- end }}
{{- end }}
