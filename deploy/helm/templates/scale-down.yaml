{{- $name := include "synod.name" . }}
{{- $installed := lookup "v1" "ConfigMap" .Release.Namespace (print $name "-members") }}
{{- $removed := untilStep (int .Values.replicas) (int (dig "data" "replicas" 0 $installed)) 1 | reverse }}
{{- if and .Values.replicas $removed }}
# Removes members before their pods stop, which could otherwise cost the quorum. If the cluster refuses, the
# upgrade fails and all pods stay.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-scale-down
  labels: {{ include "synod.labels" . }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  template:
    # The service and the disruption budget must not select this pod.
    metadata:
      labels: { app.kubernetes.io/name: synod-scale-down }
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: { type: RuntimeDefault }
      # Init containers run in order.
      initContainers:
      {{- range $removed }}
      {{- if eq . (last $removed) }}
      containers:
      {{- end }}
        - name: remove-{{ . }}
          image: {{ quote $.Values.image }}
          command: [/synod, member, remove, {{ $name }}-{{ . }}, --if-exists, --timeout=20s]
          env:
            - { name: SYNOD_ENDPOINTS, value: {{ include "synod.endpoints" $ | quote }} }
            {{- include "synod.login" $ | nindent 12 }}
          {{- if $.Values.tls.enabled }}
          volumeMounts:
            - { name: tls, mountPath: /tls, readOnly: true }
          {{- end }}
          resources:
            requests: { cpu: 10m, memory: 32Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
      {{- end }}
      volumes: {{- include "synod.tlsSecret" . | nindent 8 }}
{{- end }}
