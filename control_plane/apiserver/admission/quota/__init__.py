"""Computes ResourceQuota usage and keeps quota status up to date."""
