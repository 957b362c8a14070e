apiVersion: v1
kind: Service
metadata:
  name: {{ include "kvd.name" . }}
  labels: {{- include "kvd.labels" . | nindent 4 }}
spec:
  selector: {{- include "kvd.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 2379}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kvd.name" . }}-members
  labels: {{- include "kvd.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # Members become ready only after they have found each other.
  publishNotReadyAddresses: true
  selector: {{- include "kvd.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
    - {name: metrics, port: 2381}
