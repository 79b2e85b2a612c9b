{{- $labels := include "synod.labels" . -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "synod.name" . }}
  labels: {{ $labels }}
spec:
  selector: {{ $labels }}
  ports:
    - { name: clients, port: 2379 }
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
  selector: {{ include "synod.allPods" . }}
  ports:
    - { name: peers, port: 2380 }
    - { name: clients, port: 2379 }
