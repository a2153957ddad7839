{{- $name := .Release.Name }}
# The API and the explorer.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "mbi.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "mbi.labels" . | nindent 4 }}
    app.kubernetes.io/component: observer
  ports: [{name: http, port: 26101, targetPort: http}]
---
# A node with an empty volume restores from here if no observer is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-validators
  labels: {{- include "mbi.labels" . | nindent 4 }}
spec:
  selector:
    {{- include "mbi.labels" . | nindent 4 }}
    app.kubernetes.io/component: validator
  ports: [{name: http, port: 26101, targetPort: http}]
---
# This gives each pod a host name. Nodes must find each other before they can become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  labels: {{- include "mbi.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "mbi.labels" . | nindent 4 }}
  ports:
    - {name: p2p, port: 26100, targetPort: p2p}
    - {name: http, port: 26101, targetPort: http}
{{- $p2p := .Values.member.p2pService }}
{{- range $index, $validator := .Values.member.validators }}
---
# The other members connect to {{ quote $validator.name }} here.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-p2p-{{ $index }}
  labels: {{- include "mbi.labels" $ | nindent 4 }}
  annotations: {{ $validator.annotations | default dict | toJson }}
spec:
  type: {{ $p2p.type }}
  {{- if eq $p2p.type "LoadBalancer" }}
  # This keeps the peers' addresses, by which a node limits handshakes.
  externalTrafficPolicy: Local
  loadBalancerSourceRanges: {{ toJson $p2p.loadBalancerSourceRanges }}
  {{- end }}
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: {{ $name }}-validator-{{ $index }}}
  ports:
    - name: p2p
      port: {{ int $p2p.port }}
      targetPort: p2p
      {{- with $validator.nodePort }}
      nodePort: {{ int . }}
      {{- end }}
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}-validator
  labels: {{- include "mbi.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "mbi.labels" . | nindent 6 }}
      app.kubernetes.io/component: validator
  policyTypes: [Ingress]
  ingress:
    # The node itself rejects every peer whose key it does not know.
    - ports: [{port: 26100}]
    - ports: [{port: 26101}]
      from:
        - podSelector: {matchLabels: {app.kubernetes.io/instance: {{ quote $name }}}}
        {{- with .Values.networkPolicy.validatorClients }}{{ toYaml . | nindent 8 }}{{ end }}
{{- end }}
