apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-plan
  labels: {{- include "mbi.labels" . | nindent 4 }}
data:
  mode: {{ .Values.mode }}
  validator.json: {{ include "mbi.plan" (list . "validator") | fromYaml | toJson | quote }}
  observer.json: {{ include "mbi.plan" (list . "observer") | fromYaml | toJson | quote }}
{{- if not .Values.seedSecret }}
{{- $existing := lookup "v1" "Secret" .Release.Namespace (include "mbi.seedSecret" .) }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "mbi.seedSecret" . }}
  labels: {{- include "mbi.labels" . | nindent 4 }}
# A new seed would disconnect the observers. It is better that the upgrade fails.
immutable: true
data:
  seed: {{ dig "data" "seed" (randAlphaNum 48 | b64enc) $existing }}
{{- end }}
