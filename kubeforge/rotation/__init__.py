"""Replaces a cluster's CAs and keys while it runs."""
