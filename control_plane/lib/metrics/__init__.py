"""Metric types, and the metrics that the API server shares with the clients of the API."""
