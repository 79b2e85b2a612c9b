{{- $name := include "synod.name" . }}
{{- $metadata := dict "name" $name "labels" (include "synod.labels" . | fromJson) | toJson -}}
# The first pod of each group records the bootstrap in a ConfigMap. It can access nothing else.
apiVersion: v1
kind: ServiceAccount
metadata: {{ $metadata }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{ $metadata }}
rules:
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [create, patch]
    resourceNames:
      {{- range include "synod.sets" . | fromJsonArray }}
      - {{ . }}-bootstrap
      {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{ $metadata }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }} }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }} }
