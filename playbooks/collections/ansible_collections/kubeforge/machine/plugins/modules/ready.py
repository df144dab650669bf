"""Documents the action plugin of the same name."""

DOCUMENTATION = """
module: ready
short_description: Wait until systemd units are active
description:
  - A failure includes the last journal lines of each unit that is not active.
author: KubeForge
options:
  names:
    description: The units.
    type: list
    elements: str
    required: true
  timeout:
    description: Seconds to wait without any unit becoming active. It doubles on an overloaded machine.
    type: int
    default: 300
  release:
    description: The release to record in /etc/kubeforge/machine.json once all units are active.
    type: str
    default: ""
  held:
    description: Whether a rollout is holding changes back. If so, the wait is left to its end.
    type: bool
    default: false
"""

EXAMPLES = """
- name: Wait until systemd units are active
  kubeforge.machine.ready: {names: [etcd]}
"""
