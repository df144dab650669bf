"""The one place that deletes, recreates or resets machines, and so destroys the data on their disks.

`holdings` reads what the machines hold, `losses` decides what would be lost, and `backups` saves what can be
saved. `machines` acts, with the consent to the losses or after it has found none.
`ruff.toml` bans the other ways.

Uses: backups, config, converge, effects, inventory, objects, providers, ssh, state, volumes, workloads.
"""
