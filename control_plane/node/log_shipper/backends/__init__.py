"""Clients for the log backends: Loki, Elasticsearch and syslog."""
