"""Continuous reconciliation for `kubeforge watch`.

`observations` reads the cluster, `repair_policy`, `pools` and `autoscaler_client` decide, and `loop` ties
them together. The steps of `kubeforge.commands.up` make the changes.

Uses: addons, backups, change, commands, config, destruction, effects, health, inventory, membership, pki,
providers, remote_state, rollout, software, ssh, state.
"""
