"""kube-network, which routes pod traffic between nodes and enforces NetworkPolicies."""
