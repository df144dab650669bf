"""What each feature puts on machines: `description` has the types, and `table` the features.

Firewalls, preflight, health checks, the playbooks and the built-in objects all read this table.
"""
