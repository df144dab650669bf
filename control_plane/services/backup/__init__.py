"""The backups that machines make by themselves.

A timer of systemd starts a run on every control-plane machine at the same time, and one of them does it.
"""
