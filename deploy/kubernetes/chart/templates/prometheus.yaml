{{- $metadata := include "drachma.metadata" (list .) | fromYaml }}
{{- $_ := merge $metadata.labels (.Values.prometheus.labels | default dict) }}
{{- if .Values.prometheus.monitor }}
{{- $users := print .Release.Name "-users" }}
# The alerts expect the jobs drachma, drachma-backup and drachma-webhook.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {{- toYaml $metadata | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "drachma.labels" . | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      scheme: https
      tlsConfig:
        serverName: node.{{ dig "tls" "domain" "drachma" .Values.config }}
        ca: { secret: { name: {{ $users }}, key: ca.pem } }
        cert: { secret: { name: {{ $users }}, key: prometheus.pem } }
        keySecret: { name: {{ $users }}, key: prometheus.pem }
      relabelings:
        - { action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
        - { action: replace, targetLabel: job, replacement: drachma }
    - port: tool-metrics
      relabelings:
        - { action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
        - action: replace
          targetLabel: job
          sourceLabels: [__meta_kubernetes_pod_container_name]
          replacement: drachma-$1
{{- end }}
{{- if .Values.prometheus.rules }}
{{- $alerts := .Files.Get "files/alerts.yml" | fromYaml }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{- toYaml $metadata | nindent 2 }}
spec:
  groups: {{- required "files/alerts.yml must link to deploy/prometheus/alerts.yml" $alerts.groups | toYaml | nindent 4 }}
{{- end }}
