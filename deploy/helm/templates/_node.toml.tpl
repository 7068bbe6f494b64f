{{- define "posthouse.nodeFile" -}}
[node]
name = "${POD_NAME}"
{{- with .Values.domain }}
fqdn = "${POD_NAME}.{{ . }}"
{{- end }}
# Below the root of the volume, which belongs to root.
data_dir = "/var/lib/posthouse/data"
socket = "/var/lib/posthouse/node.sock"
http = "0.0.0.0:9180"

[cluster]
listen = "0.0.0.0:7180"
advertise = "${POD_NAME}.{{ include "posthouse.dns" . }}:7180"

[join]
cluster = "{{ .Values.cluster }}"
{{- if .Values.clusterExists }}
cluster_exists = true
{{- end }}
secret_file = "/run/secrets/posthouse/cluster-secret"
admin_token_file = "/run/secrets/posthouse/admin-token"
founders = {{ include "posthouse.founders" . | splitList "," | toJson }}
{{- /* The name of the Service has the pods that run, also above the replicas. The other names keep a pod that does not run from being overlooked. */}}
discover = ["{{ include "posthouse.dns" . }}:7180"
{{- range untilStep 3 (int .Values.replicas) 1 }}, "{{ $.Release.Name }}-{{ . }}.{{ include "posthouse.dns" $ }}:7180"{{ end }}]

[proxy_protocol]
trusted = {{ toJson .Values.trustedProxies }}
{{- if .Values.console.enabled }}

[console]
listen = "0.0.0.0:8443"
{{- with .Values.console.trustedProxies }}
trusted_proxies = {{ toJson . }}
{{- end }}
{{- end }}
{{- range include "posthouse.ports" . | fromYamlArray }}

[[smtp]]
listen = "0.0.0.0:{{ .targetPort }}"
service_port = {{ .port }}
{{- end }}

{{ .Values.nodeFile }}
{{- end }}
