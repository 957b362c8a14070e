{{- $name := include "kvd.name" . }}
{{- $service := printf "%s.%s" $name .Release.Namespace }}
{{- $hosts := list $name $service (printf "%s.svc" $service) (printf "%s.svc.%s" $service .Values.clusterDomain) }}
{{- $pki := "/var/lib/kvd/data/pki" }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "kvd.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-members
  # The first member founds the cluster only when all others have responded.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "kvd.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "kvd.labels" . | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      # A Service named kvd would set variables that begin with KVD_.
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      affinity:
        {{- with .Values.affinity }}
        {{- toYaml . | nindent 8 }}
        {{- else }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "kvd.selector" . | nindent 20 }}
        {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
        fsGroup: 65534
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: kvd
          image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion | toString) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command:
            - kvd
            - up
            - --name=$(POD)
            - --address=$(POD).{{ include "kvd.domain" . }}
            - --peers=$(PEERS)
            - --data-dir=/var/lib/kvd/data
            - --ca-cert=/run/ca/tls.crt
            - --ca-key=/run/ca/tls.key
            - {{ concat $hosts .Values.tls.hosts | join "," | printf "--certificate-hosts=%s" | quote }}
            - --auto-replace={{ .Values.autoReplace }}
            # In kvd, as in etcd, this address means IPv4 and IPv6.
            - --listen-metrics-urls=http://0.0.0.0:2381
            {{- with .Values.backup.to }}
            - {{ printf "--backup-to=%s" . | quote }}
            {{- end }}
            {{- if .Values.backup.restore }}
            - {{ required "backup.restore needs backup.to" .Values.backup.to | printf "--restore=%s" | quote }}
            {{- end }}
            {{- range $option, $value := .Values.options }}
            {{- if kindIs "map" $value }}
            {{- fail (printf "options.%s must be a value or a list" $option) }}
            {{- end }}
            {{- /* Helm reads numbers as floats, and would print a large one with an exponent. */}}
            {{- $text := kindIs "float64" $value | ternary (toJson $value) (join "," $value) }}
            - {{ printf "--%s=%s" $option $text | quote }}
            {{- end }}
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: PEERS, valueFrom: {configMapKeyRef: {name: {{ $name }}, key: peers}}}
            # For kubectl exec with kvctl.
            - {name: KVCTL_ENDPOINTS, value: "https://127.0.0.1:2379"}
            - {name: KVCTL_CACERT, value: {{ $pki }}/ca.crt}
            - {name: KVCTL_CERT, value: {{ $pki }}/client.crt}
            - {name: KVCTL_KEY, value: {{ $pki }}/client.key}
          {{- with .Values.envSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # A member without data has no health pages while it waits for the others. A restart would not help.
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 2
            failureThreshold: 43200
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {{ toJson .Values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kvd}
            - {name: ca, mountPath: /run/ca, readOnly: true}
            # Packed and encrypted backups are unpacked there.
            - {name: tmp, mountPath: /var/tmp}
            {{- if .Values.backup.claim }}
            - {name: backups, mountPath: /mnt/backups}
            {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        - name: ca
          secret:
            secretName: {{ .Values.tls.caSecret | default (printf "%s-ca" $name) | quote }}
            defaultMode: 0440
        {{- with .Values.backup.claim }}
        - name: backups
          persistentVolumeClaim: {claimName: {{ quote . }}}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote .Values.storage.size }}}
