"""Allocates cluster IPs and node ports to Services, uniquely across all API servers."""
