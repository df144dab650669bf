"""Rehearses an adoption or an upgrade on a private copy of the cluster.

`snapshot.py` streams the datastore from a machine into the process that `runner.py` starts, which is
`control_plane.dev.rehearsal`. The data passes only through pipes and memory.

Uses: backups, config, dev, inventory, objects, remote_state, ssh, state.
"""
