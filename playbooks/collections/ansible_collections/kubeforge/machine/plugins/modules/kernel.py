"""Documents the action plugin of the same name."""

DOCUMENTATION = """
module: kernel
short_description: Load kernel modules and set sysctls
description:
  - >-
    A machine that is a container cannot load modules. There, such a module is assumed to be built in, and a
    minimum that cannot be reached is a warning.
author: KubeForge
options:
  modules:
    description: The modules to load.
    type: list
    elements: str
    default: []
  sysctls:
    description: The sysctls and their values.
    type: dict
    default: {}
  own_kernel_sysctls:
    description: The sysctls to set unless the machine is a container.
    type: dict
    default: {}
  minimums:
    description: The sysctls to raise to a minimum.
    type: dict
    default: {}
  set_by_services:
    description: The sysctls that a service turns on. A reset turns off those that are off now.
    type: list
    elements: str
    default: []
  needs:
    description: The paths that must exist after the modules are loaded, even in a container.
    type: list
    elements: str
    default: []
"""

EXAMPLES = """
- name: Load kernel modules and set sysctls
  kubeforge.machine.kernel:
    modules: [br_netfilter]
    sysctls: {net.ipv4.ip_forward: 1}
"""
