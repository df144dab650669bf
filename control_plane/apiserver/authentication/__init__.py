"""Authenticates requests by client certificate, front-proxy headers or bearer token."""
