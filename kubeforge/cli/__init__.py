"""The command line: one module for each command, assembled in `main`.

Uses: addons, adoption, air_gap, backups, change, commands, config, converge, dashboard, destruction, dev,
effects, health, images, inventory, membership, migrations, objects, pki, preflight, providers, rehearsal,
remote_state, rollout, software, ssh, state, status, support, testing, users, volumes, watch, workloads.
"""
