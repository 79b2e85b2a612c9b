{{/* A pod that runs its `steps` in order. Each has a `name`, `arguments`, and the StatefulSet to ask, `set`. */}}
{{- define "synod.jobPod" -}}
{{- $values := .root.Values -}}
restartPolicy: {{ .restartPolicy }}
automountServiceAccountToken: false
enableServiceLinks: false
imagePullSecrets: {{ toJson $values.imagePullSecrets }}
nodeSelector: {{ toJson $values.nodeSelector }}
tolerations: {{ toJson $values.tolerations }}
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  seccompProfile: { type: RuntimeDefault }
initContainers:
{{- range $index, $step := .steps }}
{{- if eq (add1 $index) (len $.steps) }}
containers:
{{- end }}
  - name: {{ .name }}
    image: {{ quote $values.image }}
    command: {{ prepend .arguments "/synod" | toJson }}
    env:
      - name: SYNOD_ENDPOINTS
        value: {{ include "synod.endpoints" (dict "root" $.root "set" .set) | quote }}
      {{- include "synod.login" $.root | nindent 6 }}
    volumeMounts:
      {{- if $.needsGroupSecret }}
      - { name: groups, mountPath: /groups, readOnly: true }
      {{- end }}
      {{- if $values.tls.enabled }}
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
  {{- if .needsGroupSecret }}
  {{- include "synod.groupSecret" .root | nindent 2 }}
  {{- end }}
  {{- include "synod.tlsSecret" .root | nindent 2 }}
{{- end }}

{{- $name := include "synod.name" . }}
{{- $sets := include "synod.sets" . | fromJsonArray }}

{{- /* The groups are added in order, so that they get the numbers of their StatefulSets. */}}
{{- $additions := list }}
{{- range rest $sets }}
{{- $why := "Several groups need `clockErrorMax`: set the most that a node's clock differs from true time." }}
{{- $clock := print "--clock-error-max=" (required $why $.Values.clockErrorMax) }}
{{- $endpoints := include "synod.endpoints" (dict "root" $ "set" .) }}
{{- $arguments := list "group" "add" $endpoints "--secret-file=/groups/group.secret" $clock "--timeout=2m" }}
{{- $additions = append $additions (dict "name" (print "add-" .) "set" $name "arguments" $arguments) }}
{{- end }}
{{- with $additions }}
{{- $pod := include "synod.jobPod" (dict "root" $ "steps" . "restartPolicy" "OnFailure" "needsGroupSecret" true) }}
---
# Adds the groups. For one that was added before, that changes nothing.
apiVersion: batch/v1
kind: Job
metadata:
  # A job cannot change, so other values create another one.
  name: {{ $name }}-add-{{ sha256sum $pod | trunc 8 }}
  labels: {{ include "synod.labels" $ }}
spec:
  # A command fails until the pods of its group run. This allows for about eight hours.
  backoffLimit: 100
  template:
    spec: {{- $pod | nindent 6 }}
{{- end }}

{{- $removals := list }}
{{- range $set := $sets }}
{{- $installed := lookup "v1" "ConfigMap" $.Release.Namespace (print $set "-members") }}
{{- range untilStep (int $.Values.replicas) (int (dig "data" "replicas" 0 $installed)) 1 | reverse }}
{{- $pod := print $set "-" . }}
{{- $arguments := list "member" "remove" $pod "--if-exists" "--timeout=20s" }}
{{- $removals = append $removals (dict "name" (print "remove-" $pod) "set" $set "arguments" $arguments) }}
{{- end }}
{{- end }}
{{- with $removals }}
---
# Removes members before their pods stop, which could otherwise cost the quorum. If the cluster refuses, the
# upgrade fails and all pods stay.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-scale-down
  labels: {{ include "synod.labels" $ }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  template:
    spec: {{- include "synod.jobPod" (dict "root" $ "steps" . "restartPolicy" "Never") | nindent 6 }}
{{- end }}
