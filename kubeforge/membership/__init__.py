"""Removes machines that were dropped from the inventory, changed roles or failed."""
