{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "kvd.name" . }}
  labels: {{- merge (include "kvd.labels" . | fromYaml) .Values.serviceMonitor.labels | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "kvd.selector" . | nindent 6 }}
  endpoints:
    - port: metrics
{{- end }}
