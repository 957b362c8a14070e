# packaging/build fills in both versions.
apiVersion: v2
name: kvd
description: Raft key-value store with etcd's API
type: application
version: 0.0.0
appVersion: TAG
kubeVersion: ">=1.27.0-0"
