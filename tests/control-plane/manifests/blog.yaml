# An application that is installed with kubectl apply, for `mistakes`.
apiVersion: v1
kind: Namespace
metadata: {name: blog}
---
apiVersion: v1
kind: Secret
metadata: {name: keys, namespace: blog}
---
apiVersion: v1
kind: Service
metadata: {name: dns, namespace: blog}
spec:
  selector: {app: blog}
  ports: [{name: tcp, port: 53, protocol: TCP}, {name: udp, port: 53, protocol: UDP}]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: photos, namespace: blog}
spec: {accessModes: [ReadWriteOnce], storageClassName: photos, resources: {requests: {storage: 1Gi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: blog, namespace: blog}
spec:
  selector: {matchLabels: {app: blog}}
  template:
    metadata: {labels: {app: blog}}
    spec: {containers: [{name: blog, image: "blog:1"}]}
