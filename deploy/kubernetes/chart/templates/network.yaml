{{- $nodes := include "drachma.component" (list . "node") -}}
# For applications: only ready nodes.
apiVersion: v1
kind: Service
metadata: {{- include "drachma.metadata" (list .) | nindent 2 }}
spec:
  selector: {{- $nodes | nindent 4 }}
  ports:
    - { name: https, port: 7100, targetPort: https }
    - { name: native, port: 7101, targetPort: native }
---
# Gives each pod its name. Nodes must reach each other before any of them is ready.
apiVersion: v1
kind: Service
metadata: {{- include "drachma.metadata" (list . "nodes") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- $nodes | nindent 4 }}
  ports:
    - { name: native, port: 7101, targetPort: native }
    - { name: metrics, port: 9100, targetPort: metrics }
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "drachma.metadata" (list .) | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "drachma.labels" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: 7101 }]
      from:
        - podSelector:
            matchLabels: {{- include "drachma.labels" . | nindent 14 }}
    {{- /* A rule without peers would admit all. */}}
    {{- with .Values.networkPolicy.clients }}
    - ports: [{ port: 7100 }, { port: 7101 }]
      from: {{ toJson . }}
    {{- end }}
    {{- with .Values.networkPolicy.monitors }}
    - ports: [{ port: 9100 }]
      from: {{ toJson . }}
    {{- end }}
{{- end }}
