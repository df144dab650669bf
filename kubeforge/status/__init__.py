"""Collects the state of a cluster, and turns it into problems with their remedies."""
