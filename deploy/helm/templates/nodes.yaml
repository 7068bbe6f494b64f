{{- /* The API server would refuse other claims only after the hook has removed nodes. */}}
{{- range lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name | dig "spec" "volumeClaimTemplates" list }}
{{- $size := .spec.resources.requests.storage }}
{{- $class := .spec.storageClassName | default "" }}
{{- $isSameSize := eq (include "posthouse.bytes" $size) (include "posthouse.bytes" $.Values.storage.size) }}
{{- $isSameClass := eq $class ($.Values.storage.className | default "") }}
{{- if and (eq .metadata.name "data") (not (and $isSameSize $isSameClass)) }}
{{- fail (printf "the StatefulSet has storage.size=%s and storage.className=%q, and Kubernetes cannot change them. %s" $size $class (include "posthouse.storageSteps" $)) }}
{{- end }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "posthouse.nodes" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ .Release.Name }}-nodes
  # The founders wait for each other, and are not ready before.
  podManagementPolicy: Parallel
  # Time for load balancers to use a restarted node, before the next node stops.
  minReadySeconds: 15
  persistentVolumeClaimRetentionPolicy: { whenDeleted: Retain, whenScaled: Retain }
  selector:
    matchLabels: {{- include "posthouse.nodes" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "posthouse.nodes" . | nindent 8 }}
      annotations:
        # A member with a quorum does not use join.discover, so it needs no restart for other replicas.
        checksum/node-file: {{ regexReplaceAll "discover = .*" (include "posthouse.nodeFile" .) "" | sha256sum }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- include "posthouse.pod" . | nindent 6 }}
      # Above the waits of preStop and node.drain_timeout together.
      terminationGracePeriodSeconds: 120
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: {{ .Values.topologyKey }}
              labelSelector:
                matchLabels: {{- include "posthouse.nodes" . | nindent 18 }}
      containers:
        - name: node
          {{- include "posthouse.container" . | nindent 10 }}
          {{- if .Values.maintenance }}
          command: [sh, -c, "trap exit TERM; sleep infinity & wait"]
          {{- else }}
          command: [posthouse, node, --config, /etc/posthouse/node.toml]
          # A lost quorum must not restart pods.
          startupProbe: { httpGet: { path: /livez, port: http }, periodSeconds: 2, failureThreshold: 150 }
          livenessProbe: { httpGet: { path: /livez, port: http }, timeoutSeconds: 5, failureThreshold: 6 }
          {{- end }}
          env:
            - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
          ports:
            - { name: cluster, containerPort: 7180 }
            - { name: http, containerPort: 9180 }
            {{- range include "posthouse.ports" . | fromYamlArray }}
            - { name: {{ .name }}, containerPort: {{ .targetPort }} }
            {{- end }}
          readinessProbe: { httpGet: { path: "/readyz?serving", port: http }, periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 2 }
          {{- if not .Values.maintenance }}
          # Load balancers learn late that a pod ends, and the pod before it may still be getting its copies.
          lifecycle: { preStop: { exec: { command: [sh, -c, "sleep 5; posthousectl node ok-to-stop --wait 60s"] } } }
          {{- end }}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/posthouse }
            - { name: config, mountPath: /etc/posthouse, readOnly: true }
            - { name: secrets, mountPath: /run/secrets/posthouse, readOnly: true }
            - { name: scratch, mountPath: /tmp }
      volumes:
        - { name: config, configMap: { name: {{ .Release.Name }} } }
        - { name: secrets, secret: { secretName: {{ include "posthouse.secret" . | quote }}, defaultMode: 288 } }
        - { name: scratch, emptyDir: {} }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: {{ .Values.storage.size }} } }
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "posthouse.nodes" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "posthouse.nodes" . | nindent 6 }}
