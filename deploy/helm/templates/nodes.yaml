{{- $name := .Release.Name }}
{{- $isTrial := eq .Values.mode "trial" }}
{{- $validators := (include "mbi.validators" . | fromYaml).items }}
{{- range $role := list "validator" "observer" }}
{{- $values := get $.Values $role }}
{{- $isValidator := eq $role "validator" }}
{{- $hasToken := and $isValidator (include "mbi.isFounding" $) }}
{{- $hasAccounts := and $isTrial (not $isValidator) }}
{{- $labels := printf "%s\napp.kubernetes.io/component: %s" (include "mbi.labels" $) $role }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}-{{ $role }}
  labels: {{- $labels | nindent 4 }}
spec:
  replicas: {{ ternary (len $validators) (int $.Values.replicas) $isValidator }}
  serviceName: {{ $name }}-nodes
  # The pods start together, because no validator is ready without the others. Upgrades still go one pod at a time.
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate}
  minReadySeconds: {{ int $values.minReadySeconds }}
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: {{ ternary "Delete" "Retain" $isTrial }}
    whenScaled: Retain
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
      annotations:
        # The pods restart when a setting changes that a running node depends on.
        {{- $plan := include "mbi.plan" (list $ $role) | fromYaml }}
        checksum/plan: {{ omit $plan "restore" "founding" | toJson | sha256sum | quote }}
        {{- with $values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- include "mbi.pod" $ | nindent 6 }}
      {{- if $isValidator }}
      serviceAccountName: {{ $name }}-validator
      terminationGracePeriodSeconds: {{ add $values.stopTimeoutSeconds 15 }}
      {{- end }}
      nodeSelector: {{ toJson $values.nodeSelector }}
      tolerations: {{ toJson $values.tolerations }}
      affinity:
        {{- if $values.affinity }}
        {{- toYaml $values.affinity | nindent 8 }}
        {{- else }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- $labels | nindent 20 }}
        {{- end }}
      initContainers:
        - name: prepare
          {{- include "mbi.container" $ | nindent 10 }}
          args: [pod, prepare, $(POD_NAME), --home, /var/lib/mbi, --mounts, /mounts]
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
          resources: {{ toJson $values.resources }}
          volumeMounts:
            - {name: home, mountPath: /var/lib/mbi}
            - {name: keys, mountPath: /var/lib/mbi/keys}
            - {name: plan, mountPath: /mounts/plan}
            - {name: network, mountPath: /mounts/network}
            - {name: seed, mountPath: /mounts/seed}
            {{- if $isValidator }}
            - {name: secrets, mountPath: /mounts/keys}
            {{- end }}
            {{- if $hasToken }}
            - {name: token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount}
            {{- end }}
      containers:
        - name: node
          {{- include "mbi.container" $ | nindent 10 }}
          args: [node, start, --home, /var/lib/mbi]
          {{- if $hasAccounts }}
          env: [{name: MBI_KEYS, value: /accounts}]
          {{- end }}
          ports:
            - {name: p2p, containerPort: 26100}
            - {name: http, containerPort: 26101}
          resources: {{ toJson $values.resources }}
          # After a crash, a node needs 5 to 7 s per million records to start, and a restart would begin that work
          # again. The probe therefore waits for a day.
          startupProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 17280
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          # A validator is ready when it votes. An observer is ready when its data is current, even without a quorum.
          readinessProbe:
            httpGet: {path: {{ ternary "/readyz" "/readyz/reads" $isValidator }}, port: http}
            periodSeconds: 5
            timeoutSeconds: 5
          lifecycle:
            preStop:
              {{- if $isValidator }}
              exec:
                command: [timeout, {{ max 1 $values.stopTimeoutSeconds | quote }},
                          mbi, pod, wait-to-stop, --home, /var/lib/mbi, --service, {{ $name }}-validators]
              {{- else }}
              # The observer keeps serving until the Service has stopped sending it requests.
              sleep: {seconds: 5}
              {{- end }}
          volumeMounts:
            - {name: home, mountPath: /var/lib/mbi}
            - {name: keys, mountPath: /var/lib/mbi/keys, readOnly: true}
            - {name: network, mountPath: /mounts/network}
            - {name: tmp, mountPath: /tmp}
            {{- if $hasAccounts }}
            - {name: accounts, mountPath: /accounts}
            {{- end }}
      volumes:
        - {name: keys, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
        - {name: tmp, emptyDir: {sizeLimit: 64Mi}}
        - {name: plan, configMap: {name: {{ $name }}-plan}}
        - name: network
          configMap: {name: {{ $.Values.member.networkConfigMap | default (printf "%s-network" $name) | quote }}}
        - {name: seed, secret: {secretName: {{ include "mbi.seedSecret" $ | quote }}}}
        {{- if $hasAccounts }}
        - {name: accounts, secret: {secretName: {{ $name }}-accounts, defaultMode: 0440}}
        {{- end }}
        {{- if $hasToken }}
        - {{ include "mbi.tokenVolume" $ | indent 10 | trim }}
        {{- end }}
        {{- if $isValidator }}
        # Only the container `prepare` sees this volume. It copies the keys of its own validator.
        - name: secrets
          projected:
            sources:
              {{- range $index, $validator := $validators }}
              - secret:
                  name: {{ quote $validator.secret }}
                  items:
                    - {key: node.pem, path: {{ $index }}/node.pem}
                    - {key: validator.pem, path: {{ $index }}/validator.pem}
              - secret:
                  name: {{ quote $validator.secret }}
                  optional: true
                  items:
                    - {key: passphrase, path: {{ $index }}/passphrase}
                    - {key: validator-next.pem, path: {{ $index }}/validator-next.pem}
              {{- end }}
        {{- end }}
  volumeClaimTemplates:
    - metadata: {name: home}
      spec:
        accessModes: [{{ $values.storage.accessMode }}]
        {{- with $values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources: {requests: {storage: {{ $values.storage.size }}}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}-{{ $role }}
  labels: {{- $labels | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- $labels | nindent 6 }}
{{- end }}
