"""Scheduled datastore backups.

A systemd timer starts a run on all control-plane machines at the same time. Each keeps its own backup in a
directory, so that the loss of a machine loses none. For object storage, one of them takes the backup.
That machine then starts the ``proof`` in a separate unit.
"""
