"""Azure support: `cluster` is the Pulumi component, and `stack` adapts it for `kubeforge up`."""
