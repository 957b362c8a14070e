{{- if not .Values.tls.caSecret }}
{{- $name := include "kvd.name" . }}
{{- $ca := (lookup "v1" "Secret" .Release.Namespace (printf "%s-ca" $name)).data }}
{{- $client := (lookup "v1" "Secret" .Release.Namespace (printf "%s-client" $name)).data }}
{{- if not $ca }}
{{- $new := genCA (printf "%s CA" $name) 18250 }}
{{- $ca = dict "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) }}
{{- end }}
{{- if ne (get ($client | default dict) "ca.crt") (get $ca "tls.crt") }}
{{- $new := genSignedCert "root" nil nil 3650 (buildCustomCert (get $ca "tls.crt") (get $ca "tls.key")) }}
{{- $client = dict "ca.crt" (get $ca "tls.crt") "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) }}
{{- end }}
{{- range $suffix, $data := dict "ca" $ca "client" $client }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $name }}-{{ $suffix }}
  labels: {{- include "kvd.labels" $ | nindent 4 }}
  annotations:
    # The volumes outlive the release, and their members need this CA.
    helm.sh/resource-policy: keep
data: {{- toYaml $data | nindent 2 }}
{{- end }}
{{- end }}
