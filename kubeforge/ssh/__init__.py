"""SSH connections to machines, for everything that does not go through Ansible.

Uses: config, inventory, state.
"""
