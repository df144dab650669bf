"""Structured merge and diff, the field ownership logic behind server-side apply."""
