"""Documents the action plugin of the same name."""

DOCUMENTATION = """
module: shell
short_description: Run a shell script
description:
  - Returns only C(rc), C(stdout) and C(stderr), and is skipped in check mode.
  - >-
    With M(ansible.builtin.shell), the machine writes the whole result, and can thereby set variables and add
    hosts on the control node.
author: KubeForge
options:
  script:
    description: The script for /bin/sh. It must be safe to run twice, because a lost reply repeats it.
    type: str
    required: true
"""

EXAMPLES = """
- name: Reload NetworkManager
  kubeforge.machine.shell: {script: systemctl reload NetworkManager}
"""
