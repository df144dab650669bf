"""Enforces NetworkPolicies on this node.

``policies`` and ``pods`` compile objects to nftables, ``sandboxes`` learns pod IPs before the API has them,
and ``enforcer`` updates the kernel.
"""
