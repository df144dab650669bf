"""Inspects every machine over SSH before any change. `facts` collects, and `checks` evaluates.

Uses: config, inventory, software, ssh, state.
"""
