"""Changes a running cluster one wave of machines at a time.

`waves` sets the order, and `health_gate` decides whether to continue. `config_rollout` rolls out settings
and certificates, and `upgrade` and `rollback` change the release.

Uses: backups, config, converge, health, inventory, objects, preflight, software, ssh, state, workloads.
"""
