{{- define "synod.groupsPod" -}}
{{- $name := include "synod.name" . }}
{{- $why := "Several groups need `clockErrorMax`: set the most that a node's clock differs from true time." }}
{{- $error := required $why .Values.clockErrorMax -}}
restartPolicy: OnFailure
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
{{- /* One after the other, so that the groups get the numbers of their StatefulSets. */}}
initContainers:
{{- range $group := untilStep 2 (int (add1 .Values.groups)) 1 }}
{{- if eq $group (int $.Values.groups) }}
containers:
{{- end }}
  - name: add-g{{ $group }}
    image: {{ quote $.Values.image }}
    command:
      - /synod
      - group
      - add
      - {{ include "synod.endpoints" (dict "root" $ "set" (print $name "-g" $group)) }}
      - --secret-file=/groups/group.secret
      - --clock-error-max={{ $error }}
      - --timeout=2m
    env:
      - { name: SYNOD_ENDPOINTS, value: {{ include "synod.endpoints" (dict "root" $ "set" $name) }} }
      {{- with $.Values.existingAdminSecret }}
      - name: SYNOD_USER
        valueFrom: { secretKeyRef: { name: {{ quote . }}, key: user } }
      {{- end }}
      {{- if $.Values.tls.enabled }}
      - { name: SYNOD_CERT, value: /tls/tls.crt }
      - { name: SYNOD_KEY, value: /tls/tls.key }
      - { name: SYNOD_CACERT, value: /tls/ca.crt }
      {{- end }}
    volumeMounts:
      - { name: groups, mountPath: /groups, readOnly: true }
      {{- if $.Values.tls.enabled }}
      - { name: tls, mountPath: /tls, readOnly: true }
      {{- end }}
    resources:
      requests: { cpu: 10m, memory: 32Mi }
    securityContext:
      allowPrivilegeEscalation: false
      readOnlyRootFilesystem: true
      capabilities: { drop: [ALL] }
{{- end }}
volumes:
  {{- include "synod.groupSecret" . | nindent 2 }}
{{- if .Values.tls.enabled }}
  - name: tls
    secret:
      secretName: {{ .Values.tls.existingSecret | default (print $name "-member") }}
      defaultMode: 0440
{{- end }}
{{- end }}

{{- if gt (int .Values.groups) 1 }}
{{- $pod := include "synod.groupsPod" . }}
# Adds the groups. For one that was added before, that changes nothing.
apiVersion: batch/v1
kind: Job
metadata:
  # A job cannot change, so other values create another one.
  name: {{ include "synod.name" . }}-add-{{ sha256sum $pod | trunc 8 }}
  labels: {{ include "synod.labels" . }}
spec:
  # A command fails until the pods of its group run. This allows for about eight hours.
  backoffLimit: 100
  template:
    spec: {{- $pod | nindent 6 }}
{{- end }}
