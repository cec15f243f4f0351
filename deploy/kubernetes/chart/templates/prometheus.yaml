{{- /*
The problem of a missing pod, for the alerts. Takes the root context, a pattern for the pod's name after the release's,
and the problem's kind.
*/}}
{{- define "drachma.missingPod" -}}
{{- $release := (first .).Release }}
{{- $pod := print $release.Name "-" (index . 1) -}}
- record: drachma:problem
  expr: absent(up{namespace="{{ $release.Namespace }}", instance=~"{{ $pod }}"})
  labels:
    kind: {{ index . 2 }}
    namespace: {{ quote $release.Namespace }}
    cluster: {{ quote $release.Name }}
    instance: {{ quote $pod }}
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
        - { action: replace, targetLabel: cluster, replacement: {{ quote .Release.Name }} }
        - { action: replace, targetLabel: job, replacement: drachma }
    - port: tool-metrics
      relabelings:
        - { action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
        - { action: replace, targetLabel: cluster, replacement: {{ quote .Release.Name }} }
        - action: replace
          targetLabel: job
          sourceLabels: [__meta_kubernetes_pod_container_name]
          replacement: drachma-$1
---
# A pod that cannot start has no address, so Prometheus has no target that it could report as down. A single
# node needs no rule, because its peers report it.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{- merge (dict "name" (print .Release.Name "-pods")) $metadata | toYaml | nindent 2 }}
spec:
  groups:
    - name: drachma-pods
      rules:
        {{- include "drachma.missingPod" (list $ "n[0-9]+-0" "no_metrics") | nindent 8 }}
        {{- if .Values.backup.url }}
        {{- include "drachma.missingPod" (list $ "backup-.*" "backup_down") | nindent 8 }}
        {{- end }}
        {{- range $receiver, $_ := .Values.webhooks }}
        {{- include "drachma.missingPod" (list $ (print "webhook-" $receiver "-0") "webhook_behind") | nindent 8 }}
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
