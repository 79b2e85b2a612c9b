{{- $name := include "synod.name" . }}
{{- $metadata := dict "name" $name "labels" (include "synod.labels" . | fromJson) | toJson -}}
# The first pod records the bootstrap in a ConfigMap, and a pod that is not ready looks for the later ones.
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
    resourceNames: [{{ $name }}-bootstrap]
  - apiGroups: [apps]
    resources: [statefulsets]
    verbs: [get]
    resourceNames: [{{ $name }}]
  - apiGroups: [""]
    resources: [pods]
    verbs: [get]
    resourceNames:
      {{- range until (int (max .Values.replicas 1)) }}
      - {{ $name }}-{{ . }}
      {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{ $metadata }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }} }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }} }
