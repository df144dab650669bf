"""Scheduled datastore backups.

A systemd timer starts a run on all control-plane machines at the same time, and one of them takes the backup.
"""
