"""Computes what `up` would change, without changing anything."""
