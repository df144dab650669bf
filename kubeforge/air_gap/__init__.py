"""Saves what an inventory needs into one file, and checks that file behind the air gap.

Uses: addons, config, images, inventory, preflight, rollout, software.
"""
