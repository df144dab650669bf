"""Changes a running cluster one wave of machines at a time.

`waves` sets the order, and `health_gate` decides whether to continue. `config_rollout` rolls out settings
and certificates, and `upgrade` and `rollback` change the release. `os_updates` patches machines, and
`reboots` reboots them.

Uses: backups, config, converge, effects, health, inventory, objects, preflight, providers, remote_state,
software, ssh, state, workloads.
"""
