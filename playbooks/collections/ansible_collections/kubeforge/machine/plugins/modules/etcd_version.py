"""Documents the action plugin of the same name."""

DOCUMENTATION = """
module: etcd_version
short_description: Wait until an etcd cluster has switched to a minor version
description:
  - The leader raises the cluster version once all members run the new release.
author: KubeForge
options:
  version:
    description: The release that all members run.
    type: str
    required: true
  entries:
    description: How many Raft entries without effect to write afterwards, so that members take a snapshot.
    type: int
    default: 0
"""

EXAMPLES = """
- name: Wait for etcd 3.6
  kubeforge.machine.etcd_version: {version: 3.6.14}
"""
