"""Configures machines with Ansible. `variables` generates its inventory, and `ansible` runs it."""
