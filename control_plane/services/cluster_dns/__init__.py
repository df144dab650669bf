"""cluster-dns: the cluster's DNS service."""
