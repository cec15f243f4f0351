{{/* The labels that select all pods of the release. */}}
{{- define "drachma.labels" -}}
app.kubernetes.io/name: drachma
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The labels that select one component. Takes the root context and the component. */}}
{{- define "drachma.component" -}}
{{ include "drachma.labels" (first .) }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* An object's metadata. Takes the root context and the suffix of its name, if any. */}}
{{- define "drachma.metadata" -}}
{{- $root := first . -}}
name: {{ prepend (rest .) $root.Release.Name | join "-" | quote }}
namespace: {{ $root.Release.Namespace | quote }}
labels: {{- include "drachma.labels" $root | nindent 2 }}
{{- end }}

{{/* A pod's annotations. Programs read the configuration only when they start, so its checksum marks outdated pods. */}}
{{- define "drachma.annotations" -}}
{{ merge (dict "checksum/config" (include "drachma.config" . | sha256sum)) .Values.podAnnotations | toYaml }}
{{- end }}

{{/* The settings of every pod. */}}
{{- define "drachma.pod" -}}
enableServiceLinks: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- range $key, $value := pick .Values "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* The settings of every container. */}}
{{- define "drachma.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
workingDir: /var/lib/drachma
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/* The environment of a container that uses the bucket. */}}
{{- define "drachma.bucketEnvironment" -}}
env:
  - { name: DRACHMA_CONFIG, value: /etc/drachma/cluster.toml }
  - { name: TMPDIR, value: /var/lib/drachma }
  {{- range $name, $value := .Values.backup.env }}
  - { name: {{ quote $name }}, value: {{ quote $value }} }
  {{- end }}
{{- with .Values.backup.credentialsSecret }}
envFrom:
  - secretRef: { name: {{ quote . }} }
{{- end }}
{{- end }}

{{/* The sources of a client's volume: the configuration and one identity. Takes the root context and the user. */}}
{{- define "drachma.clientFiles" -}}
- configMap: { name: {{ (first .).Release.Name | quote }} }
- secret:
    name: {{ (first .).Release.Name }}-users
    items: [{ key: {{ last . }}.pem, path: {{ last . }}.pem }]
{{- end }}

{{/* The claim for the volume `data`. Takes the root context and the size. */}}
{{- define "drachma.claim" -}}
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata: { name: data }
  spec:
    accessModes: [ReadWriteOnce]
    {{- with (first .).Values.storage.className }}
    storageClassName: {{ quote . }}
    {{- end }}
    resources:
      requests: { storage: {{ last . }} }
{{- end }}
