"""Documents the action plugin of the same name."""

DOCUMENTATION = """
module: runtime
short_description: Install the Python services from a bundle
description:
  - >-
    Unpacks and compiles the bundle's wheels once on the control node, and copies them to machines that lack
    them.
  - The switch to a new version is atomic, and the previous version is kept.
author: KubeForge
options:
  bundle:
    description: The bundle directory on the control node.
    type: path
    required: true
  root:
    description: The installation directory on the machine.
    type: path
    required: true
  omitted:
    description: The bundle's packages that this machine does not need, as their wheels spell them.
    type: list
    elements: str
    default: []
"""

EXAMPLES = """
- name: Install the Python services from a bundle
  kubeforge.machine.runtime: {bundle: "{{ python_services_bundle }}", root: /opt/kubeforge}
"""
