"""Documents the action plugin of the same name."""

DOCUMENTATION = """
module: datastore
short_description: Back up or replace the cluster's datastore
description:
  - >-
    Saves etcd or the embedded SQLite datastore to a file on the control node, or replaces the data with
    such a file.
author: KubeForge
options:
  operation:
    description: >-
      C(save) writes a snapshot. C(prepare) creates new data from the file while the old data stays in use.
      C(renumber) is C(prepare) with a snapshot of the running store instead of the file.
      C(switch) swaps the two while the store is stopped, and keeps the old data. C(change) writes
      O(changes) to a running etcd. C(inspect) reports whether the machine supports O(revision).
      C(abandon) lets the API server start with an empty datastore, and renames a SQLite file.
    type: str
    choices: [save, inspect, prepare, renumber, switch, change, abandon]
    required: true
  store:
    description: The type of datastore.
    type: str
    choices: [etcd, sqlite]
    required: true
  data:
    description: The etcd data directory, or the SQLite file.
    type: str
    required: true
  owner:
    description: The user who owns the data.
    type: str
    required: true
  file:
    description: The snapshot on the control node.
    type: path
    default: ""
  changes:
    description: A file on the control node with new values by key, for C(prepare) and C(change).
    type: path
    default: ""
  revision:
    description: >-
      The revision that C(prepare) raises the data to, or 0 to keep the snapshot's. It must be the same for
      all etcd members.
    type: int
    default: 0
  edit:
    description: >-
      Raise the revision by editing etcd's file, even if etcd can do it. It must be the same for all members.
    type: bool
    default: false
  member:
    description: The arguments of C(etcdctl snapshot restore) that describe the new member.
    type: list
    elements: str
    default: []
"""

EXAMPLES = """
- name: Back up or replace the cluster's datastore
  kubeforge.machine.datastore:
    operation: save
    store: etcd
    data: /var/lib/etcd
    owner: etcd
    file: snapshot.db
"""

RETURN = """
revision:
  description: The revision of the data.
  type: int
  returned: when data was read
size:
  description: The size of the snapshot in bytes.
  type: int
  returned: for save
can_raise_revision:
  description: Whether C(prepare) supports O(revision).
  type: bool
  returned: for inspect
needs_edit:
  description: Whether this machine's etcd cannot raise the revision itself.
  type: bool
  returned: for inspect
kept:
  description: The path of the old data on the machine.
  type: str
  returned: for switch
"""
