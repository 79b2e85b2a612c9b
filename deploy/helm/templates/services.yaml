{{- $labels := include "synod.labels" . -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "synod.name" . }}
  labels: {{ $labels }}
spec:
  selector: {{ $labels }}
  ports: {{- include "synod.ports" . | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "synod.name" . }}-peers
  labels: {{ $labels }}
spec:
  clusterIP: None
  # Members must find each other before any of them can serve clients.
  publishNotReadyAddresses: true
  selector: {{ $labels }}
  ports:
    - { name: peers, port: 2380 }
    {{- include "synod.ports" . | nindent 4 }}
