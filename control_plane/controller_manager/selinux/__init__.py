"""Warns about pods that cannot share a volume on a node with SELinux.

It is disabled unless ``--controllers`` names it.
"""
