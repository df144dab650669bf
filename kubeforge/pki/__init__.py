"""A cluster's keys and certificates. `desired_certificates` lists them, and `issuing` issues them.

Uses: config, inventory, state.
"""
