"""Checks that nodes are Ready, DNS resolves, and pods reach each other through a Service.

Uses: config, converge, inventory, objects, providers, software, ssh, state, workloads.
"""
