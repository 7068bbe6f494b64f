{{- range .Values.trustedProxies }}
{{- $parts := splitList "/" . }}
{{- if and (eq (len $parts) 2) (lt (atoi (last $parts)) (ternary 64 20 (contains ":" .))) }}
{{- fail (printf "trustedProxies: %s is wider than /20, or /64 for IPv6. Each address in it could claim to be any client; list the proxies alone" .) }}
{{- end }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "posthouse.release" . | nindent 4 }}
data:
  node.toml: {{ include "posthouse.nodeFile" . | toJson }}
  relay.toml: {{ toJson .Values.configuration }}
