{{- /* In a ConfigMap, so that a change of the replicas restarts no member. */ -}}
{{- $peers := list }}
{{- range until (int .Values.replicas) }}
{{- $peers = append $peers (printf "%s-%d.%s" (include "kvd.name" $) . (include "kvd.domain" $)) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "kvd.name" . }}
  labels: {{- include "kvd.labels" . | nindent 4 }}
data:
  # The last name also leads to the pods that kubectl scale has added.
  peers: {{ append $peers (include "kvd.domain" .) | join "," | quote }}
