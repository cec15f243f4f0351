{{/* The nodes as a YAML list, each with its id, group, zone and address. */}}
{{- define "drachma.nodes" -}}
{{- $name := .Release.Name }}
{{- $zones := .Values.zones | default (list "") }}
{{- range $index := until (int (mul .Values.groups .Values.replicas)) }}
{{- $id := printf "n%d" (add1 $index) }}
{{- $group := printf "g%d" (add1 (div $index $.Values.replicas)) }}
{{- if not (has $group $.Values.removedGroups) }}
- id: {{ $id }}
  group: {{ $group }}
  zone: {{ index $zones (mod $index (len $zones)) | quote }}
  address: {{ $name }}-{{ $id }}-0.{{ $name }}-nodes.{{ $.Release.Namespace }}.svc:7101
{{- end }}
{{- end }}
{{- end }}

{{/* A restore creates a cluster with a new id. */}}
{{- define "drachma.clusterId" -}}
{{ if not .Values.restore.url }}{{ .Values.clusterId | default "" }}{{ end }}
{{- end }}

{{/* access.toml. */}}
{{- define "drachma.access" -}}
{{ print (.Files.Get "files/access.toml") (.Values.tls.extraAccess | default "") | trim }}
{{- end }}

{{/* cluster.toml. Values are written as JSON, because toToml turns integers into floats. */}}
{{- define "drachma.config" -}}
# Nodes and groups apply only to a new cluster. Afterwards, commands change them.
{{- $cluster := dict "name" .Release.Name "data_dir" "/var/lib/drachma/data" "listen" "0.0.0.0" }}
{{- with include "drachma.clusterId" . }}{{ $_ := set $cluster "id" . }}{{ end }}
{{- $tables := dict
  "cluster" $cluster
  "tls" (dict "mode" "required" "dir" "/etc/drachma/tls")
  "http" (dict "address" "0.0.0.0:7100" "certificate" "/etc/drachma/tls/https.pem")
  "metrics" (dict "address" "0.0.0.0:9100") }}
{{- range $table, $settings := mergeOverwrite $tables .Values.config }}
[{{ $table }}]
{{- range $key, $value := $settings }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{- end }}
{{- range $members := include "drachma.nodes" . | fromYamlArray | chunk (int .Values.replicas) }}
{{- $ids := list }}
{{- range $members }}
{{- $ids = append $ids .id }}
[[node]]
id = "{{ .id }}"
address = "{{ .address }}"
{{- with .zone }}
zone = "{{ . }}"
{{- end }}
{{- end }}
[[group]]
id = "{{ (first $members).group }}"
nodes = {{ toJson $ids }}
{{- end }}
{{- end }}
