"""Takes over a running kubeadm or kubespray cluster in place, and hands it back.

`machines` and `objects` read the cluster. `assessment` turns that into an inventory, keys and findings
without I/O. `steps` converts the machines, and `record` tracks how far it has come.

Besides unsupported versions and features, these are refused:

- A machine that fails the preflight checks, and a node that is not Ready.
- An etcd outside 3.4 to 3.7, in Docker, with a separate WAL directory, with an even number of members, or on
  other ports than 2379 and 2380 of the node's address. Also a separate etcd for Events, and one on a worker
  whose IP address is not in `--etcd-servers`. A newer patch release than ours needs `software.versions.etcd`.
- An API server that advertises another address than its node's InternalIP, or has a certificate from another
  CA. Also a CA whose key is on no machine.
- Control-plane flags or their files that differ between machines, and kubelets with different runtimes,
  cgroup drivers or DNS settings.

Uses: backups, change, commands, config, converge, health, inventory, objects, pki, preflight, rehearsal,
remote_state, rollout, software, ssh, state.
"""
