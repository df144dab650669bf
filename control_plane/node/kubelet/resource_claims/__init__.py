"""Claimed devices: drivers prepare them before a pod starts, and take them back after its end."""
