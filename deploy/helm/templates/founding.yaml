# The founding record. The validators add their own entries; see mbi/pods/founding.py.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-founding
  labels: {{- include "mbi.labels" . | nindent 4 }}
  {{- if eq .Values.mode "member" }}
  annotations:
    # A member's keys outlive the release, so the record must outlive it too.
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Delete=false
  {{- end }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ .Release.Name }}-validator
  labels: {{- include "mbi.labels" . | nindent 4 }}
{{- if include "mbi.isFounding" . }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ .Release.Name }}-founding
  labels: {{- include "mbi.labels" . | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ .Release.Name }}-founding], verbs: [get, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ .Release.Name }}-founding
  labels: {{- include "mbi.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ .Release.Name }}-founding}
subjects:
  - {kind: ServiceAccount, name: {{ .Release.Name }}-validator, namespace: {{ quote .Release.Namespace }}}
{{- end }}
