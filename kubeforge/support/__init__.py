"""Support bundles: one archive with what somebody needs to diagnose a cluster, and without its secrets.

Uses: inventory, pki, remote_state, software, ssh, state.
"""
