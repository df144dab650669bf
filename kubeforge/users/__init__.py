"""The credentials that administrators issue to users.

Uses: inventory, objects, pki, state.
"""
