{{- /* Each node has its own StatefulSet, so that it stays in one zone and mounts only its own key. */}}
{{- $name := .Release.Name }}
{{- $labels := include "drachma.component" (list . "node") }}
{{- $nodes := include "drachma.nodes" . | fromYamlArray }}
{{- $restore := .Values.restore.url }}
{{- range $nodes }}
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "drachma.metadata" (list $ .id) | nindent 2 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: 1
  # Kubernetes does not know when a node may stop, and its updates ignore the disruption budget.
  updateStrategy: { type: OnDelete }
  selector:
    matchLabels: {{- $labels | nindent 6 }}
      drachma/node: {{ .id }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
        drachma/node: {{ .id }}
      annotations: {{- include "drachma.annotations" $ | nindent 8 }}
    spec:
      {{- include "drachma.pod" $ | nindent 6 }}
      automountServiceAccountToken: false
      {{- if or .zone $.Values.antiAffinity }}
      affinity:
        {{- with .zone }}
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions: [{ key: topology.kubernetes.io/zone, operator: In, values: [{{ quote . }}] }]
        {{- end }}
        {{- if $.Values.antiAffinity }}
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- $labels | nindent 18 }}
        {{- end }}
      {{- end }}
      {{- if not .zone }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- $labels | nindent 14 }}
      {{- end }}
      serviceAccountName: {{ and $restore $.Values.backup.serviceAccountName | default "default" | quote }}
      {{- if $restore }}
      initContainers:
        - name: restore
          {{- include "drachma.container" $ | nindent 10 }}
          {{- include "drachma.bucketEnvironment" $ | nindent 10 }}
          # The command fails once the node has data, so later starts skip it.
          command: [bash, -c, '[ -e restored ] || { drachma backup restore "$@" && touch restored; }', restore]
          args:
            - {{ quote $restore }}
            - --node={{ .id }}
            {{- if $.Values.backup.keySecret }}
            - --key=/etc/backup/backup.key
            {{- end }}
          resources: {{ toJson $.Values.resources }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/drachma }
            - { name: files, mountPath: /etc/drachma, readOnly: true }
            {{- if $.Values.backup.keySecret }}
            - { name: backup-key, mountPath: /etc/backup, readOnly: true }
            {{- end }}
      {{- end }}
      containers:
        - name: node
          {{- include "drachma.container" $ | nindent 10 }}
          # On an empty volume, the node joins its cluster. If it finds none, it waits, and is alive but not ready.
          args: [node, --id={{ .id }}, "--address={{ .address }}"]
          env:
            - { name: DRACHMA_CONFIG, value: /etc/drachma/cluster.toml }
            - { name: DRACHMA_IDENTITY, value: /etc/drachma/tls/node.pem }
          resources: {{ toJson $.Values.resources }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/drachma }
            - { name: files, mountPath: /etc/drachma, readOnly: true }
          ports:
            - { name: https, containerPort: 7100 }
            - { name: native, containerPort: 7101 }
            - { name: metrics, containerPort: 9100 }
          # A node serves neither page until it has recovered its log. This allows it 30 minutes.
          startupProbe:
            httpGet: { path: /health, port: metrics }
            periodSeconds: 2
            failureThreshold: 900
          livenessProbe:
            httpGet: { path: /health, port: metrics }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /ready, port: metrics }
            periodSeconds: 2
            timeoutSeconds: 2
          # The node keeps serving until the Service has stopped sending it new connections.
          lifecycle:
            preStop:
              sleep: { seconds: 5 }
      volumes:
        - name: files
          projected:
            defaultMode: 0400
            sources:
              {{- if $restore }}
              # The pod waits for this Secret, so that all nodes restore the same cut.
              - secret:
                  name: {{ $name }}-restore
              {{- else }}
              - configMap:
                  name: {{ quote $name }}
              {{- end }}
                  items: [{ key: cluster.toml, path: cluster.toml }]
              - configMap:
                  name: {{ quote $name }}
                  items: [{ key: access.toml, path: tls/access.toml }]
              - secret:
                  name: {{ $name }}-nodes
                  items: [{ key: {{ .id }}.pem, path: tls/node.pem }]
              - secret:
                  name: {{ $.Values.tls.httpsSecret | default (print $name "-https") | quote }}
                  items: [{ key: tls-combined.pem, path: tls/https.pem }]
        {{- with and $restore $.Values.backup.keySecret }}
        - name: backup-key
          secret: { secretName: {{ quote . }}, defaultMode: 0400 }
        {{- end }}
  volumeClaimTemplates: {{- include "drachma.claim" (list $ $.Values.storage.size) | nindent 4 }}
---
{{- end }}
# One budget for all nodes, because the placement group spans the other groups, and replicas can move.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "drachma.metadata" (list .) | nindent 2 }}
spec:
  # maxUnavailable would overlook a StatefulSet whose pod is missing.
  minAvailable: {{ sub (len $nodes) 1 }}
  selector:
    matchLabels: {{- $labels | nindent 6 }}
