"""Cluster services that other distributions install as add-ons."""
