{{- if not .Values.restore.url }}
{{- $labels := include "drachma.component" (list . "webhook") }}
{{- range $receiver, $webhook := .Values.webhooks }}
{{- if regexMatch "--from[= ]now" (join " " $webhook.args) }}
{{- fail (printf "webhooks.%s.args: with `--from now`, a pod on an empty volume would skip events. Give a date instead" $receiver) }}
{{- end }}
---
# The volume keeps the cursor, and the events that are set aside.
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "drachma.metadata" (list $ "webhook" $receiver) | nindent 2 }}
spec:
  serviceName: {{ $.Release.Name }}-webhook
  # Otherwise a pod that fails because of a wrong value would block the update that corrects it.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- $labels | nindent 6 }}
      drachma/webhook: {{ quote $receiver }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
        drachma/webhook: {{ quote $receiver }}
      annotations: {{- include "drachma.annotations" $ | nindent 8 }}
    spec:
      {{- include "drachma.pod" $ | nindent 6 }}
      automountServiceAccountToken: false
      containers:
        - name: webhook
          {{- include "drachma.container" $ | nindent 10 }}
          args:
            - changes
            - webhook
            - {{ print "--url=" $webhook.url | quote }}
            - --secret-file=/etc/drachma/hook.secret
            - --cursor-file=hook.cursor
            - --metrics=0.0.0.0:9100
            {{- range $webhook.args }}
            - {{ quote . }}
            {{- end }}
          env:
            - { name: DRACHMA_CONFIG, value: /etc/drachma/cluster.toml }
            - { name: DRACHMA_IDENTITY, value: /etc/drachma/webhook.pem }
          ports:
            - { name: tool-metrics, containerPort: 9100 }
          resources: {{ toJson $.Values.toolResources }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/drachma }
            - { name: files, mountPath: /etc/drachma, readOnly: true }
      volumes:
        - name: files
          projected:
            defaultMode: 0400
            sources: {{- include "drachma.clientFiles" (list $ "webhook") | nindent 14 }}
              - secret: { name: {{ quote $webhook.secret }} }
  volumeClaimTemplates: {{- include "drachma.claim" (list $ "1Gi") | nindent 4 }}
{{- end }}
{{- end }}
