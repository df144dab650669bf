"""Which cluster IPs Services get in another range, and what serves their old ones."""
