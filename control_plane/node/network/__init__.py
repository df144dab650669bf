"""kube-network: pod addresses routable between nodes, and only to whom NetworkPolicies allow."""
