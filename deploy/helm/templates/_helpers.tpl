{{/* Name of the objects. The dashboard and the alert rules select jobs with `synod` in their name. */}}
{{- define "synod.name" -}}
{{- $name := ternary .Release.Name (print .Release.Name "-synod") (contains "synod" .Release.Name) }}
{{- if gt (len $name) 52 }}{{ fail "The release's name is too long: use at most 46 characters." }}{{ end }}
{{- $name }}
{{- end }}

{{- define "synod.labels" -}}
{{ dict "app.kubernetes.io/name" "synod" "app.kubernetes.io/instance" .Release.Name | toJson }}
{{- end }}

{{/* Labels of the pods of all groups. */}}
{{- define "synod.allPods" -}}
{{ dict "synod/cluster" (include "synod.name" .) | toJson }}
{{- end }}

{{/* Domain of the pods. Clients are redirected to them, so it must be valid in other namespaces too. */}}
{{- define "synod.domain" -}}
{{ include "synod.name" . }}-peers.{{ .Release.Namespace }}.svc
{{- end }}

{{/* Names and addresses of the members with the numbers `from` to `to`, without the last. */}}
{{- define "synod.members" -}}
{{- range untilStep (int .from) (int .to) 1 }}
{{- $pod := printf "%s-%d" $.set . }}
{{- $host := print $pod "." (include "synod.domain" $.root) }}
{{- printf "%s=%s:2380,%s:2379 " $pod $host $host }}
{{- end }}
{{- end }}

{{/* Client URLs of the founders of the StatefulSet `set`, as one quoted text. */}}
{{- define "synod.endpoints" -}}
{{- $urls := list }}
{{- $scheme := ternary "https" "http" .root.Values.tls.enabled }}
{{- range until (int .root.Values.founders) }}
{{- $urls = append $urls (printf "%s://%s-%d.%s:2379" $scheme $.set . (include "synod.domain" $.root)) }}
{{- end }}
{{- join "," $urls | quote }}
{{- end }}

{{/* Volume with the secret that the further groups share with the job that adds them. */}}
{{- define "synod.groupSecret" -}}
- name: groups
  secret:
    secretName: {{ .Values.existingGroupSecret | default (print (include "synod.name" .) "-groups") }}
    defaultMode: 0440
{{- end }}

{{- define "synod.claim" -}}
accessModes: [ReadWriteOnce]
resources:
  requests: { storage: {{ .size | quote }} }
{{- with .className }}
storageClassName: {{ . | quote }}
{{- end }}
{{- end }}
