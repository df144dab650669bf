"""Documents the action plugin of the same name."""

DOCUMENTATION = """
module: software
short_description: Install third-party executables side by side with their other versions
description:
  - Sends and unpacks the packages whose directory does not exist. It starts nothing.
  - Installing a package removes its other versions, unless a unit, a process or a rollback needs them.
author: KubeForge
options:
  packages:
    description:
      - Each has C(archive), a flat tar file on the control node, its C(sha256), and a C(directory) named
        NAME-VERSION-ID. If C(program) names an executable, its C(--version) must print C(version).
    type: list
    elements: dict
    required: true
  service:
    description: A service that a reset leaves running if it ran before KubeForge configured it.
    type: str
    default: ""
"""

EXAMPLES = """
- name: Install etcd
  kubeforge.machine.software:
    packages: ["{{ etcd_release }}"]
"""

RETURN = """
installed:
  description: The directories that were created.
  type: list
  returned: success
"""
