{{/* Name of the objects. The dashboard and the alert rules select jobs with `synod` in their name. */}}
{{- define "synod.name" -}}
{{- $name := ternary .Release.Name (print .Release.Name "-synod") (contains "synod" .Release.Name) }}
{{- if gt (len $name) 52 }}{{ fail "The release's name is too long: use at most 46 characters." }}{{ end }}
{{- $name }}
{{- end }}

{{- define "synod.labels" -}}
{{ dict "app.kubernetes.io/name" "synod" "app.kubernetes.io/instance" .Release.Name | toJson }}
{{- end }}

{{/* Domain of the pods. The member list names them, so it must be valid in other namespaces too. */}}
{{- define "synod.domain" -}}
{{ include "synod.name" . }}-peers.{{ .Release.Namespace }}.svc
{{- end }}

{{/* Names and addresses of the members. */}}
{{- define "synod.members" -}}
{{- range until (int .Values.replicas) }}
{{- $pod := printf "%s-%d" (include "synod.name" $) . }}
{{- $host := print $pod "." (include "synod.domain" $) }}
{{- printf "%s=%s:2380,%s:2379 " $pod $host $host }}
{{- end }}
{{- end }}

{{/* Client URLs of the members, separated by commas. */}}
{{- define "synod.endpoints" -}}
{{- $urls := list }}
{{- $scheme := ternary "https" "http" .Values.tls.enabled }}
{{- range until (int .Values.replicas) }}
{{- $urls = append $urls (printf "%s://%s-%d.%s:2379" $scheme (include "synod.name" $) . (include "synod.domain" $)) }}
{{- end }}
{{- join "," $urls }}
{{- end }}

{{/* Ports for clients, as a service lists them. */}}
{{- define "synod.ports" -}}
- { name: clients, port: 2379 }
{{- if .Values.zookeeper.enabled }}
- { name: zookeeper, port: 2181 }
{{- end }}
{{- if .Values.consul.enabled }}
- { name: consul, port: 8500 }
- { name: dns, port: 8600, protocol: UDP }
- { name: dns-tcp, port: 8600 }
{{- end }}
{{- end }}

{{/* Volume with the members' certificate. */}}
{{- define "synod.tlsSecret" -}}
{{- if .Values.tls.enabled -}}
- name: tls
  secret:
    secretName: {{ .Values.tls.existingSecret | default (print (include "synod.name" .) "-member") }}
    defaultMode: 0440
{{- end }}
{{- end }}

{{/* Variables with which pods and jobs log in to change the membership. */}}
{{- define "synod.login" -}}
{{- with .Values.existingAdminSecret }}
- name: SYNOD_USER
  valueFrom: { secretKeyRef: { name: {{ quote . }}, key: user } }
{{- end }}
{{- if .Values.tls.enabled }}
- { name: SYNOD_CERT, value: /tls/tls.crt }
- { name: SYNOD_KEY, value: /tls/tls.key }
- { name: SYNOD_CACERT, value: /tls/ca.crt }
{{- end }}
{{- end }}

{{/* A value as a quoted string. `quote` alone would turn 8589934592 into 8.589934592e+09. */}}
{{- define "synod.string" -}}
{{ ternary . (toJson .) (kindIs "string" .) | quote }}
{{- end }}

{{- define "synod.claim" -}}
accessModes: [ReadWriteOnce]
resources:
  requests: { storage: {{ include "synod.string" .size }} }
{{- with .className }}
storageClassName: {{ . | quote }}
{{- end }}
{{- end }}
