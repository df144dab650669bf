"""Reads and writes datastore files and backups without a running server."""
