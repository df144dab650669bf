"""Serves the metrics of services that listen only on loopback, over HTTPS and with authentication."""
