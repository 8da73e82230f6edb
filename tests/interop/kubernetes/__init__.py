"""A real Kubernetes control plane as a client of the etcd API."""
