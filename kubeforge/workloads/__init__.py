"""Stops pods without harming their workloads: cordons, drains and the one eviction.

Uses: inventory, state.
"""
