"""Lists, backs up, restores and moves local volumes.

``planning`` decides what a move or a restore does, ``transfer`` carries that out in recorded steps, and
``agents`` asks the machines.

Uses: config, effects, images, inventory, providers, ssh, state, workloads.
"""
