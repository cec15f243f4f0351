{{- if and .Values.backup.url (not .Values.restore.url) }}
{{- $labels := include "drachma.component" (list . "backup") }}
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "drachma.metadata" (list . "backup") | nindent 2 }}
spec:
  strategy: { type: Recreate }
  # A wrong key, or a location without a backup, ends the command at once, and must not count as a successful rollout.
  minReadySeconds: 5
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
      annotations: {{- include "drachma.annotations" . | nindent 8 }}
    spec:
      {{- include "drachma.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      serviceAccountName: {{ .Values.backup.serviceAccountName | default "default" | quote }}
      containers:
        - name: backup
          {{- include "drachma.container" . | nindent 10 }}
          {{- include "drachma.bucketEnvironment" . | nindent 10 }}
          args:
            - backup
            - {{ quote .Values.backup.url }}
            - --follow
            - --identity=/etc/drachma/backup.pem
            - --metrics=0.0.0.0:9100
            {{- if .Values.backup.keySecret }}
            - --key=/etc/drachma/backup.key
            {{- end }}
          ports:
            - { name: tool-metrics, containerPort: 9100 }
          resources: {{ toJson .Values.toolResources }}
          volumeMounts:
            - { name: scratch, mountPath: /var/lib/drachma }
            - { name: files, mountPath: /etc/drachma, readOnly: true }
      volumes:
        - { name: scratch, emptyDir: {} }
        - name: files
          projected:
            defaultMode: 0400
            sources: {{- include "drachma.clientFiles" (list . "backup") | nindent 14 }}
              {{- with .Values.backup.keySecret }}
              - secret: { name: {{ quote . }} }
              {{- end }}
{{- end }}
