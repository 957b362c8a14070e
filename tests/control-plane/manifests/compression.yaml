apiVersion: apiserver.config.k8s.io/v1alpha1
kind: StorageCompressionConfiguration
compressionResources:
  - resources: [deployments.apps, statefulsets.apps, pods]
    algorithm: Deflate
    minSize: 64
