"""Installs the configured `addons` in order, waits for them, and prunes those no longer listed.

Uses: config, dev, inventory, objects, software, state.
"""
