"""Collects the state of a cluster, and turns it into problems with their remedies.

Uses: addons, backups, effects, health, images, inventory, membership, objects, pki, preflight, providers,
remote_state, rollout, software, ssh, state, users, volumes, workloads.
"""
