# Maintenance stops one member at a time, and only while all others can serve clients.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "synod.name" . }}
  labels: {{ include "synod.labels" . }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "synod.labels" . }}
