"""Durable writes and safe removal of files."""
