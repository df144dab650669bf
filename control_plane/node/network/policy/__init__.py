"""Enforces NetworkPolicies on this node.

``policies`` and ``pods`` compile objects to nftables, ``sandboxes`` learns pod IPs before the API has them,
``enforcer`` updates the kernel, and ``gate`` makes new pods wait for it.
"""
