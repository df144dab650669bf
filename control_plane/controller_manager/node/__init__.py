"""Node controllers: lifecycle, taint-based eviction, IPAM and cache TTL."""
