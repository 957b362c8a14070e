apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
  - resources: [secrets]
    providers: [aescbc: {keys: [{name: one, secret: MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=}]}]
  - resources: [configmaps, widgets.example.org]
    providers: [aesgcm: {keys: [{name: two, secret: MDEyMzQ1Njc4OWFiY2RlZg==}]}]
  - resources: [deployments.apps]
    providers: [secretbox: {keys: [{name: three, secret: ZmVkY2JhOTg3NjU0MzIxMGZlZGNiYTk4NzY1NDMyMTA=}]}]
