"""Starts a local Kubernetes API that needs no machines or root. See `control_plane.dev`.

Uses: inventory.
"""
