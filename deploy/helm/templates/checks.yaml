{{- /* The checks that values.schema.json cannot make, or could not explain. This file creates no object. */}}
{{- $member := .Values.member }}
{{- if not .Values.image }}
{{- fail "image is not set: build it with `docker build -t REGISTRY/mbi-node:TAG .`, push it, and pass --set image=REGISTRY/mbi-node:TAG" }}
{{- end }}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,39}$" .Release.Name) }}
{{- fail "the release name must start with a letter, and have at most 40 lower-case letters, digits and dashes" }}
{{- end }}
{{- if gt (int .Values.replicas) (int .Values.maxReplicas) }}
{{- fail (printf "replicas is %v, but the validators accept only %v observers: raise maxReplicas too" .Values.replicas .Values.maxReplicas) }}
{{- end }}
{{- if and (eq .Values.mode "trial") (or $member.validators $member.networkConfigMap $member.foundingUntil) }}
{{- fail "values under `member` are set, but mode is trial: set mode to member" }}
{{- end }}
{{- if and (eq .Values.mode "member") (not $member.networkConfigMap) }}
{{- fail "member.networkConfigMap is not set: name a ConfigMap that contains genesis.json and all member files" }}
{{- end }}
{{- if and (eq .Values.mode "member") (not $member.validators) }}
{{- fail "member.validators is empty: list at least one validator, such as {name: bank-1, secret: bank-1}" }}
{{- end }}

{{- $names := list }}
{{- range (include "mbi.validators" . | fromYaml).items }}
{{- if has .name $names }}
{{- fail (printf "member.validators lists %s twice, but two pods must never have the same key" .name) }}
{{- end }}
{{- $names = append $names .name }}
{{- end }}

{{- /* The remaining checks compare an upgrade with the running release. `helm template` skips them. */}}
{{- with (lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-plan" .Release.Name)).data }}
{{- $running := (get . "validator.json" | fromJson).validators }}
{{- if ne .mode $.Values.mode }}
{{- fail (printf "this release runs in %s mode, which cannot change: pass its values again, or add --reuse-values" .mode) }}
{{- end }}
{{- if and (eq .mode "trial") (ne (len $running) (len $names)) }}
{{- fail (printf "trial.validators must stay %d, because the validators are part of the genesis: add --reuse-values, or uninstall first" (len $running)) }}
{{- end }}
{{- range $oldIndex, $validator := $running }}
{{- range $newIndex, $name := $names }}
{{- if and (eq $name $validator.name) (ne $newIndex $oldIndex) }}
{{- fail (printf "%s must stay at index %d of member.validators, because two pods could otherwise have its key at the same time" $name $oldIndex) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
