"""Documents the action plugin of the same name."""

DOCUMENTATION = """
module: rollout
short_description: Begin, finish or revert a machine's part of a rollout
description:
  - Does nothing unless the kubeforge command has set the variable C(kubeforge_rollout).
author: KubeForge
options:
  operation:
    description: >-
      C(begin) reverts what an interrupted run left unfinished, and C(resume) keeps it. C(finish) waits until
      the restarted services are healthy. C(commit) makes the next C(begin) keep the changes. C(revert)
      restores the previous files and restarts the services. It fails if the machine has rebooted since
      C(begin) or C(resume).
    type: str
    choices: [begin, resume, finish, commit, revert]
    required: true
"""

EXAMPLES = """
- name: Begin, finish or revert a machine's part of a rollout
  kubeforge.machine.rollout: {operation: begin}
"""
