{{- $name := include "synod.name" . }}
{{- if .Values.monitoring.operator }}
{{- $labels := merge (include "synod.labels" . | fromJson) .Values.monitoring.labels | toJson }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  selector:
    matchLabels: {{ include "synod.labels" . }}
  podMetricsEndpoints:
    - { port: metrics, path: /metrics }
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec: {{- .Files.Get "files/prometheus-rules.yaml" | nindent 2 }}
{{- end }}
{{- if .Values.monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboard
  labels: { grafana_dashboard: "1" }
data:
  synod.json: {{ .Files.Get "files/grafana-dashboard.json" | toJson }}
{{- end }}
