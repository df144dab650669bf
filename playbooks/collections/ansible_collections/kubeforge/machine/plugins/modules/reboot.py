"""Documents the action plugin of the same name."""

DOCUMENTATION = """
module: reboot
short_description: Reboot the machine
description:
  - Works like M(ansible.builtin.reboot), but runs no module on the machine, and limits the machine's output.
author: KubeForge
options:
  msg:
    description: The message for users who are logged in.
    type: str
"""

EXAMPLES = """
- name: Reboot
  kubeforge.machine.reboot: {msg: Applying updates}
"""
