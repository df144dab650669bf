"""Documents the action plugin of the same name."""

DOCUMENTATION = """
module: interface
short_description: Find the interface that has an address
description:
  - It changes nothing, and also runs in check mode.
author: KubeForge
options:
  address:
    description: An IPv4 or IPv6 address of the machine.
    type: str
    required: true
  required:
    description: Whether to fail if no interface has the address.
    type: bool
    default: true
"""

EXAMPLES = """
- name: Find the interface that has the machine's address
  kubeforge.machine.interface: {address: 192.0.2.11}
  register: interface
"""

RETURN = """
name:
  description: The interface's name, or an empty string.
  type: str
  returned: success
"""
