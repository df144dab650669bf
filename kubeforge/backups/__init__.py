"""Backs up the cluster's datastore to a file, and restores it on all datastore machines.

Uses: addons, config, converge, effects, inventory, objects, preflight, providers, software, ssh, state,
volumes, workloads.
"""
