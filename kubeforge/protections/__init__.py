"""Finds what would stop working when a protection comes into force in an existing cluster.

Uses: config.
"""
