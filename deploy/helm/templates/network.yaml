{{- $isExternal := ne .Values.service.type "ClusterIP" }}
{{- if and $isExternal (eq .Values.service.externalTrafficPolicy "Cluster") (or (not .Values.loginsOnly) .Values.trustedProxies) }}
{{- fail "with service.externalTrafficPolicy=Cluster every client has the address of a Kubernetes machine, and one allowed address would make an open relay. Use Local, or set loginsOnly=true without trustedProxies" }}
{{- end }}
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "posthouse.release" . | nindent 4 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  {{- if $isExternal }}
  externalTrafficPolicy: {{ .Values.service.externalTrafficPolicy }}
  {{- end }}
  {{- with .Values.service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector: {{- include "posthouse.nodes" . | nindent 4 }}
  ports: {{- include "posthouse.ports" . | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{- include "posthouse.release" . | nindent 4 }}
spec:
  clusterIP: None
  # Nodes find each other before they are ready.
  publishNotReadyAddresses: true
  selector: {{- include "posthouse.nodes" . | nindent 4 }}
  ports:
    - { name: cluster, port: 7180 }
    - { name: http, port: 9180 }
{{- if .Values.console.enabled }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-console
  labels: {{- include "posthouse.release" . | nindent 4 }}
spec:
  type: {{ .Values.console.serviceType }}
  {{- if ne .Values.console.serviceType "ClusterIP" }}
  # Failed sign-ins are counted by address.
  externalTrafficPolicy: Local
  {{- end }}
  selector: {{- include "posthouse.nodes" . | nindent 4 }}
  ports:
    - { name: https, port: 8443 }
{{- end }}
{{- if .Values.networkPolicy }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "posthouse.release" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "posthouse.nodes" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: 7180 }]
      from:
        - podSelector:
            matchLabels: {{- include "posthouse.release" . | nindent 14 }}
    - ports:
        - port: 8443
        - port: 9180
        {{- range include "posthouse.ports" . | fromYamlArray }}
        - port: {{ .targetPort }}
        {{- end }}
{{- end }}
