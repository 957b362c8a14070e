apiVersion: v1
kind: Namespace
metadata: {name: shop, labels: {team: sales}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: retained}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteOnce]
  storageClassName: retained
  persistentVolumeReclaimPolicy: Retain
  csi: {driver: disks.example.org, volumeHandle: one}
---
# Its provisioner does not run, so it outlasts its claim.
apiVersion: v1
kind: PersistentVolume
metadata: {name: doomed, annotations: {pv.kubernetes.io/provisioned-by: disks.example.org}}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteOnce]
  storageClassName: doomed
  persistentVolumeReclaimPolicy: Delete
  csi: {driver: disks.example.org, volumeHandle: two}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: uploads, namespace: shop}
spec: {accessModes: [ReadWriteOnce], storageClassName: doomed, resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: web, namespace: shop}
---
apiVersion: v1
kind: Secret
metadata: {name: token, namespace: shop, annotations: {kubernetes.io/service-account.name: web}}
type: kubernetes.io/service-account-token
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: reader, namespace: shop}
rules: [{apiGroups: [""], resources: [configmaps], verbs: [get, list]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: reader, namespace: shop}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: reader}
subjects: [{kind: ServiceAccount, name: web, namespace: shop}]
---
apiVersion: v1
kind: Secret
metadata: {name: db, namespace: shop}
stringData: {password: s3cret}
---
apiVersion: v1
kind: Secret
metadata: {name: texts, namespace: shop}
data: {digits: "1234", exponent: "1e10", empty: ""}
---
# Texts that YAML could take for something else.
apiVersion: v1
kind: ConfigMap
metadata: {name: settings, namespace: shop}
data: {
  "on": "off", "y": "n", "1": "0755", a: "0o17", b: "0x1f", c: "1_000", d: "1:30", e: "~", f: "null", g: "",
  h: "2027-01-01", i: " leading", j: "trailing ", k: "two\nlines", l: "ends\n", m: "ends twice\n\n",
  o: "  indented\nblock\n", p: "a: b", q: "# no comment", r: "tab\tand\r\nreturn", s: "---\nx\n...\n",
  t: "\u00e4\u2028\u0085\U0001F600\e", u: "<<", v: ".inf", w: "=", x: "- x", z: "\n", aa: "0b11", ab: "+1", ac: "1e3",
  ad: "Yes", ae: "*a", af: "line \n space\n", ag: "0_8", ah: "-.5"}
binaryData: {bytes: AP8=}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop, labels: {app: web}}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      serviceAccountName: web
      volumes: [{name: settings, configMap: {name: settings}}, {name: scratch, emptyDir: {}}]
      containers:
        - name: web
          image: example.org/web:1
          ports: [{name: http, containerPort: 80}]
          readinessProbe: {httpGet: {port: http}}
          resources: {requests: {cpu: 100m, memory: 64Mi}}
          env: [{name: PASSWORD, valueFrom: {secretKeyRef: {name: db, key: password}}}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db, namespace: shop}
spec:
  serviceName: db
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec: {containers: [{name: db, image: "example.org/db:1"}]}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], storageClassName: retained, resources: {requests: {storage: 1Gi}}}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: report, namespace: shop}
spec:
  schedule: "0 3 * * *"
  suspend: true
  jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: report, image: "example.org/report:1"}]}}}}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, targetPort: http}]}
---
apiVersion: v1
kind: Service
metadata: {name: db, namespace: shop}
spec: {clusterIP: None, selector: {app: db}, ports: [{port: 5432}]}
---
apiVersion: example.org/v1
kind: Widget
metadata: {name: one, namespace: shop}
spec: {size: 1.5, large: 9007199254740993, parts: [a, {b: []}], empty: {}}
