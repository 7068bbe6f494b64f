{{- $item := dict "key" "admin-token" "path" "admin-token" }}
{{- $token := dict "secret" (dict "name" (include "posthouse.secret" .) "items" (list $item)) }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-resize
  labels: {{- include "posthouse.release" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  {{- $before := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name | dig "spec" "replicas" 0 }}
  {{- $args := list "upgrade" .Release.Name (toString .Values.replicas) (toString $before) }}
  {{- include "posthouse.job" (dict "root" . "args" $args "files" (list $token)) | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-revert
  labels: {{- include "posthouse.release" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  {{- /* A rollback runs the stored hook, in which a lookup would be outdated. The job uses the list of members alone. */}}
  {{- $args := list "resize" .Release.Name (toString .Values.replicas) "0" }}
  {{- include "posthouse.job" (dict "root" . "args" $args "files" (list $token)) | nindent 2 }}
{{- if .Values.configuration }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-apply
  labels: {{- include "posthouse.release" . | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  {{- $args := ternary (list "apply" "--prune") (list "apply") .Values.prune }}
  {{- $files := list $token (dict "configMap" (dict "name" .Release.Name)) }}
  {{- include "posthouse.job" (dict "root" . "args" $args "files" $files "secretEnv" .Values.configurationSecret) | nindent 2 }}
{{- end }}
{{- with .Values.certificate }}
{{- if .secretName }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $.Release.Name }}-certificate
  labels: {{- include "posthouse.release" $ | nindent 4 }}
spec:
  schedule: {{ quote .schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      {{- $context := required "certificate.tokenSecret is required with certificate.secretName" .tokenSecret }}
      {{- $files := list (dict "secret" (dict "name" .secretName)) (dict "secret" (dict "name" $context)) }}
      {{- include "posthouse.job" (dict "root" $ "args" (list "import" .name) "files" $files) | nindent 6 }}
{{- end }}
{{- end }}
