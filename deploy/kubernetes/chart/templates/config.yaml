{{- if not (regexMatch "^[a-z][a-z0-9-]{0,27}$" .Release.Name) }}
{{- fail "the release's name becomes part of host names: use a letter and up to 27 letters, digits and hyphens" }}
{{- end }}
{{- if not (include "drachma.nodes" .) }}
{{- fail "removedGroups must leave at least one group" }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "drachma.metadata" (list .) | nindent 2 }}
data:
  cluster.toml: | {{- include "drachma.config" . | nindent 4 }}
  access.toml: | {{- include "drachma.access" . | nindent 4 }}
