{{- define "posthouse.release" -}}
app.kubernetes.io/name: posthouse
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "posthouse.nodes" -}}
{{ include "posthouse.release" . }}
app.kubernetes.io/component: node
{{- end }}

{{/* The name of the headless Service. */}}
{{- define "posthouse.dns" -}}
{{ .Release.Name }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The cluster ports of the first three pods, or of the only pod, with commas. */}}
{{- define "posthouse.founders" -}}
{{- range $number := until (int (min 3 .Values.replicas)) -}}
{{ if $number }},{{ end }}{{ $.Release.Name }}-{{ $number }}.{{ include "posthouse.dns" $ }}:7180
{{- end -}}
{{- end }}

{{/* The SMTP services. A process that is not root needs ports above 1024. */}}
{{- define "posthouse.ports" -}}
{{- if not .Values.loginsOnly }}
- { name: smtp, port: 25, targetPort: 2525 }
{{- end }}
- { name: submission, port: 587, targetPort: 2587 }
- { name: submissions, port: 465, targetPort: 2465 }
{{- end }}

{{- define "posthouse.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
securityContext:
  runAsNonRoot: true
  runAsUser: 925
  runAsGroup: 925
  fsGroup: 925
  # Otherwise each start opens the keys to the group.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
{{- end }}

{{- define "posthouse.container" -}}
image: {{ required "image is required: build deploy/Containerfile, and push it to your registry" .Values.image | quote }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{- define "posthouse.secret" -}}
{{ required "existingSecret is required: a Secret with the keys cluster-secret and admin-token" .Values.existingSecret }}
{{- end }}

{{/* A quantity in bytes. The API server rewrites quantities, such as 1.5Gi to 1536Mi. */}}
{{- define "posthouse.bytes" -}}
{{- $units := dict "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 }}
{{- $unit := regexFind "[A-Za-z]*$" . }}
{{- mulf (trimSuffix $unit .) (get $units $unit | default 1) | ceil | int64 }}
{{- end }}

{{- define "posthouse.storageSteps" -}}
Keep these values, or grow the volumes while the pods run:
  kubectl get pvc -n {{ .Release.Namespace }} -l app.kubernetes.io/name=posthouse,app.kubernetes.io/instance={{ .Release.Name }} -o name | xargs kubectl patch -n {{ .Release.Namespace }} -p '{"spec":{"resources":{"requests":{"storage":"{{ .Values.storage.size }}"}}}}'
  kubectl delete statefulset -n {{ .Release.Namespace }} {{ .Release.Name }} --cascade=orphan
Then upgrade with --no-hooks, and change only the storage. For a smaller size or another class, see "Grow the volumes" in docs/kubernetes.md
{{- end }}

{{/* The spec of a job that runs jobs.sh. "root": the chart; "args"; "files": the sources of /etc/posthouse-job. */}}
{{- define "posthouse.job" -}}
backoffLimit: 4
activeDeadlineSeconds: 1800
template:
  metadata:
    labels:
      {{- include "posthouse.release" .root | nindent 6 }}
      app.kubernetes.io/component: job
  spec:
    {{- include "posthouse.pod" .root | nindent 4 }}
    restartPolicy: Never
    containers:
      - name: posthousectl
        {{- include "posthouse.container" .root | nindent 8 }}
        command: [sh, -c, {{ .root.Files.Get "jobs.sh" | toJson }}, jobs.sh]
        args: {{ toJson .args }}
        env:
          - { name: POSTHOUSECTL_ENDPOINT, value: {{ include "posthouse.founders" .root | quote }} }
          - { name: POSTHOUSECTL_CONFIG_DIR, value: /run/posthouse-job/context }
          - { name: POSTHOUSECTL_REASON, value: "Helm release {{ .root.Release.Name }}" }
          - { name: FILES, value: /etc/posthouse-job }
        {{- with .secretEnv }}
        envFrom: [{ secretRef: { name: {{ quote . }} } }]
        {{- end }}
        resources:
          requests: { cpu: 10m, memory: 64Mi }
          limits: { memory: 1Gi }
        volumeMounts:
          - { name: files, mountPath: /etc/posthouse-job, readOnly: true }
          - { name: scratch, mountPath: /run/posthouse-job }
    volumes:
      - { name: files, projected: { defaultMode: 288, sources: {{ toJson .files }} } }
      - { name: scratch, emptyDir: {} }
{{- end }}
