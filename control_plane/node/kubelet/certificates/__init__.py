"""The kubelet's certificates: TLS bootstrap, renewal, and the serving certificate by signing request."""
