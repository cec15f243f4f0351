{{- /* The Job's Secrets are not part of the release, so no upgrade, rollback or uninstall removes them. */}}
{{- define "drachma.hook" -}}
annotations:
  helm.sh/hook: pre-install,pre-upgrade
  helm.sh/hook-weight: {{ quote . }}
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}

{{- define "drachma.certificatesPod" -}}
{{- $name := .Release.Name }}
{{- $host := print $name "." .Release.Namespace }}
{{- $hosts := list $name $host (print $host ".svc") (print $host ".svc.cluster.local") -}}
metadata:
  labels: {{- include "drachma.component" (list . "certificates") | nindent 4 }}
  annotations: {{- include "drachma.annotations" . | nindent 4 }}
spec:
  {{- include "drachma.pod" . | nindent 2 }}
  serviceAccountName: {{ $name }}-certificates
  restartPolicy: Never
  containers:
    - name: certificates
      {{- include "drachma.container" . | nindent 6 }}
      command:
        - bash
        - -c
        - | {{- .Files.Get "files/certificates.sh" | trim | nindent 10 }}
      env:
        - { name: RELEASE, value: {{ quote $name }} }
        - { name: NAMESPACE, value: {{ quote .Release.Namespace }} }
        - { name: CLUSTER_ID, value: {{ .Values.clusterId | default "" | quote }} }
        - { name: GENERATION, value: {{ int .Values.tls.generation | quote }} }
        - { name: REPLACE_CA, value: {{ .Values.tls.replaceCa | default "" | quote }} }
        - { name: NODE_IDS, value: "{{ range include "drachma.nodes" . | fromYamlArray }}{{ .id }} {{ end }}" }
        - { name: LAST_NODE, value: {{ mul .Values.groups .Values.replicas | quote }} }
        - { name: HTTPS_NAMES, value: "{{ if not .Values.tls.httpsSecret }}DNS:{{ join ",DNS:" $hosts }}{{ end }}" }
        # A hook runs before the ConfigMap exists.
        - { name: CONFIG, value: {{ include "drachma.config" . | quote }} }
        - { name: ACCESS, value: {{ include "drachma.access" . | quote }} }
      resources: {{ toJson .Values.toolResources }}
      volumeMounts:
        - { name: keys, mountPath: /var/lib/drachma }
  volumes:
    - { name: keys, emptyDir: { medium: Memory } }
{{- end }}

{{- if .Values.tls.create }}
{{- $name := .Release.Name }}
{{- $metadata := include "drachma.metadata" (list . "certificates") }}
{{- $pod := include "drachma.certificatesPod" . }}
apiVersion: v1
kind: ServiceAccount
metadata: {{- $metadata | nindent 2 }}
  {{- include "drachma.hook" 0 | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- $metadata | nindent 2 }}
  {{- include "drachma.hook" 0 | nindent 2 }}
rules:
  # Kubernetes cannot restrict this verb to names.
  - { apiGroups: [""], resources: [secrets], verbs: [create] }
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get{{ if .Values.tls.replaceCa }}, patch{{ end }}]
    resourceNames: [{{ $name }}-ca]
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, patch]
    resourceNames: [{{ $name }}-nodes, {{ $name }}-users, {{ $name }}-https]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- $metadata | nindent 2 }}
  {{- include "drachma.hook" 1 | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-certificates }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}-certificates, namespace: {{ quote .Release.Namespace }} }
---
# `kubectl apply` knows no hooks and cannot change a Job, so a changed Job gets a new name.
apiVersion: batch/v1
kind: Job
metadata: {{- include "drachma.metadata" (list . "certificates" (sha256sum $pod | trunc 8)) | nindent 2 }}
  {{- include "drachma.hook" 2 | nindent 2 }}
spec:
  backoffLimit: 2
  ttlSecondsAfterFinished: 3600
  template: {{- $pod | nindent 4 }}
{{- end }}
