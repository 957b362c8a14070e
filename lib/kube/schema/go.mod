module kvd/lib/kube/schema

// The newest modules of Kubernetes cannot be downloaded with an older Go.
go 1.27.0
