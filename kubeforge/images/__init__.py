"""Transfers container images between archives, the local podman or Docker, and the nodes.

Uses: addons, config, inventory, objects, software, ssh, state.
"""
