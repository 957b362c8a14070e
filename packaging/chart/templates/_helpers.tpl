{{/* Short enough for the suffixes of the other names, and for the labels that a StatefulSet gives its pods. */}}
{{- define "kvd.name" -}}
{{ contains "kvd" .Release.Name | ternary .Release.Name (printf "%s-kvd" .Release.Name) | trunc 52 | trimSuffix "-" }}
{{- end }}

{{/* The name that leads to all pods, ready or not. Each pod has a name below it. */}}
{{- define "kvd.domain" -}}
{{ include "kvd.name" . }}-members.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "kvd.selector" -}}
app.kubernetes.io/name: kvd
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "kvd.labels" -}}
{{ include "kvd.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}
