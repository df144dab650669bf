"""Removes machines that were dropped from the inventory, changed roles or failed.

Uses: backups, converge, destruction, health, inventory, objects, pki, preflight, providers, remote_state,
ssh, state, workloads.
"""
