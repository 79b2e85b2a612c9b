{{- $name := include "synod.name" . }}
{{- $secrets := dict }}
{{- if not .Values.existingPeerSecret }}
{{- $old := lookup "v1" "Secret" .Release.Namespace (print $name "-peers") }}
{{- $_ := set $secrets "peers" ($old.data | default (dict "peer.secret" (randAlphaNum 64 | b64enc))) }}
{{- end }}

{{- if and .Values.tls.enabled (not .Values.tls.existingSecret) }}
{{- $days := int .Values.tls.days }}
{{- /* An upgrade keeps each secret. One that was deleted is issued again by the same authority. */}}
{{- $ca := "" }}
{{- with (lookup "v1" "Secret" .Release.Namespace (print $name "-ca")).data }}
{{- $ca = buildCustomCert (index . "tls.crt") (index . "tls.key") }}
{{- else }}
{{- $ca = genCA (print $name " authority") $days }}
{{- end }}
{{- $_ := set $secrets "ca" (dict "tls.crt" (b64enc $ca.Cert) "tls.key" (b64enc $ca.Key)) }}
{{- $service := print $name "." .Release.Namespace }}
{{- $hosts := list $name $service }}
{{- range list (print $service ".svc") (print "*." (include "synod.domain" .)) }}
{{- $hosts = concat $hosts (list . (print . "." $.Values.clusterDomain)) }}
{{- end }}
{{- range $user, $names := dict "member" $hosts "client" list }}
{{- $data := (lookup "v1" "Secret" $.Release.Namespace (print $name "-" $user)).data }}
{{- if not $data }}
{{- $new := genSignedCert $user nil $names $days $ca }}
{{- $data = dict "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) "ca.crt" (b64enc $ca.Cert) }}
{{- end }}
{{- $_ := set $secrets $user $data }}
{{- end }}
{{- end }}

{{- range $suffix, $data := $secrets }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-{{ $suffix }}
  labels: {{ include "synod.labels" $ }}
  # Like the volumes, the secrets outlast `helm uninstall`.
  annotations: { helm.sh/resource-policy: keep }
data: {{ toJson $data }}
{{- end }}
