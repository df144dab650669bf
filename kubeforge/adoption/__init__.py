"""Takes over a running kubeadm or kubespray cluster in place, and hands it back.

`machines` and `objects` read the cluster. `assessment` turns that into an inventory, keys and findings
without I/O. `steps` converts the machines, and `record` tracks how far it has come.

Uses: backups, change, commands, config, converge, health, inventory, objects, pki, preflight, rehearsal,
remote_state, rollout, software, ssh, state.
"""
