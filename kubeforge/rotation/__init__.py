"""Renews what depends on an old CA or key in a running cluster, before that is removed.

Uses: inventory, preflight, remote_state, ssh, state.
"""
