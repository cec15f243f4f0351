{{- if .Values.admin.enabled }}
{{- $labels := include "drachma.component" (list . "admin") }}
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "drachma.metadata" (list . "admin") | nindent 2 }}
spec:
  # Otherwise `kubectl exec` may choose the pod that is about to stop.
  strategy: { type: Recreate }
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
        - name: admin
          {{- include "drachma.container" . | nindent 10 }}
          {{- include "drachma.bucketEnvironment" . | nindent 10 }}
          # Commands write beside the configuration and the certificates, so these are linked into a writable volume.
          command:
            - bash
            - -ec
            - |
              mkdir -p /etc/drachma/tls
              ln -sf /etc/mounted/{access.toml,owner.pem,ca.key,ca.pem,ca.replacement} /etc/drachma/tls
              ln -sf /etc/mounted/{cluster.toml,backup.key} /etc/drachma
              trap 'exit 0' TERM
              sleep infinity & wait
          startupProbe:
            exec: { command: [cat, /etc/drachma/cluster.toml] }
            periodSeconds: 1
            failureThreshold: 60
          resources: {{ toJson .Values.toolResources }}
          volumeMounts:
            - { name: scratch, mountPath: /var/lib/drachma }
            - { name: links, mountPath: /etc/drachma }
            - { name: files, mountPath: /etc/mounted, readOnly: true }
      volumes:
        - { name: scratch, emptyDir: {} }
        - { name: links, emptyDir: { medium: Memory } }
        - name: files
          projected:
            defaultMode: 0400
            sources: {{- include "drachma.clientFiles" (list . "owner") | nindent 14 }}
              - secret:
                  name: {{ .Release.Name }}-users
                  items: [{ key: ca.pem, path: ca.pem }]
              # With your own CA, its key is elsewhere.
              - secret:
                  name: {{ .Release.Name }}-ca
                  items: [{ key: ca.key, path: ca.key }, { key: ca.replacement, path: ca.replacement }]
                  optional: true
              {{- with .Values.backup.keySecret }}
              - secret: { name: {{ quote . }} }
              {{- end }}
{{- end }}
