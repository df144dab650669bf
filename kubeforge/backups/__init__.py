"""Backs up the cluster's datastore to a file, and restores it on all datastore machines.

Uses: config, converge, inventory, objects, preflight, providers, software, ssh, state, workloads.
"""
