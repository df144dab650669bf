"""Networking controllers for endpoints, ServiceCIDRs, Ingress and the Gateway API."""
