"""Configures machines with Ansible. `variables` generates its inventory, and `ansible` runs it.

Uses: config, inventory, pki, software, ssh, state.
"""
