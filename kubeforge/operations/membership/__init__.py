"""Machines leave the cluster: because they left the inventory, changed their part in it, or died."""
