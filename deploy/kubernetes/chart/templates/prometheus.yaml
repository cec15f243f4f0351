{{- /*
The alert for a missing pod. Takes the root context, a pattern for the pod's name after the release's, the alert's name,
its severity, and its section of the runbook.
*/}}
{{- define "drachma.missingPod" -}}
{{- $release := (first .).Release }}
{{- $pod := print $release.Name "-" (index . 1) -}}
- alert: {{ index . 2 }}
  expr: absent(up{namespace="{{ $release.Namespace }}", instance=~"{{ $pod }}"})
  for: 5m
  labels: { severity: {{ index . 3 }}, namespace: {{ quote $release.Namespace }}, instance: {{ quote $pod }} }
  annotations:
    summary: the pod {{ $pod }} is missing, or cannot start
    runbook: {{ index . 4 }}
{{- end }}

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
---
# A pod that cannot start has no address, so Prometheus has no target that it could report as down.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{- merge (dict "name" (print .Release.Name "-pods")) $metadata | toYaml | nindent 2 }}
spec:
  groups:
    - name: drachma-pods
      rules:
        {{- range include "drachma.nodes" . | fromYamlArray }}
        {{- $runbook := "docs/operations/runbook.md#node_down" }}
        {{- include "drachma.missingPod" (list $ (print .id "-0") "DrachmaNodeDown" "critical" $runbook) | nindent 8 }}
        {{- end }}
        {{- if .Values.backup.url }}
        {{- $runbook := "docs/operations/runbook.md#backup_behind" }}
        {{- include "drachma.missingPod" (list $ "backup-.*" "DrachmaBackupBehind" "critical" $runbook) | nindent 8 }}
        {{- end }}
        {{- range $receiver, $_ := .Values.webhooks }}
        {{- $pod := print "webhook-" $receiver "-0" }}
        {{- $runbook := "docs/operations/runbook.md#webhook_behind" }}
        {{- include "drachma.missingPod" (list $ $pod "DrachmaWebhookBehind" "warning" $runbook) | nindent 8 }}
        {{- end }}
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
