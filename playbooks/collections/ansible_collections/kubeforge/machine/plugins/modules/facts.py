"""Documents the action plugin of the same name."""

DOCUMENTATION = """
module: facts
short_description: Gather the facts that the roles use
description:
  - Sets C(kubeforge_machine) with these keys.
  - >-
    C(system) and C(release) are ID and VERSION_ID from os-release. C(architecture) is the CPU architecture,
    and C(memory) is in bytes.
  - C(pythons) lists the Python 3 versions in /usr/bin, newest first.
  - >-
    C(container) is true if the machine is a container. C(sys_resource) is true if it may lower OOM scores
    and raise limits.
  - C(cgroup) and C(systemd) are versions. C(resolver) is a resolv.conf whose name servers pods can reach.
  - C(hugetlb) is true if the hugetlb cgroup controller can be used.
  - C(inotify_limits) has the current values of the fs.inotify sysctls.
author: KubeForge
"""

EXAMPLES = """
- name: Gather the facts that the roles use
  kubeforge.machine.facts:
"""
