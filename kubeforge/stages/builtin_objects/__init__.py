"""What a cluster needs inside the API before it is one: join permissions, network and DNS roles, the DNS
Service."""
