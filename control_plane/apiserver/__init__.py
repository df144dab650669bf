"""The Kubernetes API server. A request passes server, filters, endpoints, registry and storage."""
