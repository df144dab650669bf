"""What each command that changes a cluster observes, and its steps.

`up` lists the steps in `steps`. They decide from what `observation` has read, and pass on `results`. `plan`
previews them. `migration`, `rotation` and `restoration` apply the inventory with some of them.

Uses: addons, air_gap, backups, change, config, converge, destruction, effects, health, images, inventory,
membership, migrations, objects, pki, preflight, protections, providers, remote_state, rollout, rotation,
software, ssh, state, users, volumes, workloads.
"""
