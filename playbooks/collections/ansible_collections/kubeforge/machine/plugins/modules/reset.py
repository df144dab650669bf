"""Documents the action plugin of the same name."""

DOCUMENTATION = """
module: reset
short_description: Remove what the roles put on a machine
description:
  - Packages that M(kubeforge.machine.packages) installed are purged unless others depend on them.
  - Software that was there before keeps its files, and keeps running if it was running.
author: KubeForge
options:
  units:
    description: The services to stop and disable.
    type: list
    elements: str
    default: []
  services:
    description: >-
      For each service that a machine may also have without KubeForge, the paths to remove.
      The service is stopped and the paths are removed only if the machine's records show that KubeForge
      has set it up.
    type: dict
    default: {}
  container_runtime_endpoint:
    description: The socket of a container runtime that is not KubeForge's. Only its pods are removed.
    type: str
    default: ""
  mounts:
    description: The path prefixes of the pod mounts to unmount.
    type: list
    elements: str
    default: []
  cleanups:
    description: The commands to run after the services have stopped.
    type: list
    elements: str
    default: []
  links:
    description: The network devices to delete.
    type: list
    elements: str
    default: []
  tables:
    description: The nftables tables to delete, each as a family and a name.
    type: list
    elements: str
    default: []
  chains:
    description: The prefixes of the iptables chains and IP sets to delete.
    type: list
    elements: str
    default: []
  pod_cidrs:
    description: The networks within which routes are deleted.
    type: list
    elements: str
    default: []
  features:
    description: >-
      All features, as for M(kubeforge.machine.prune). Those that the machine has, or that are in O(wanted),
      add their cleanup to the other options.
    type: dict
    default: {}
  wanted:
    description: The features that the inventory gives the machine.
    type: list
    elements: str
    default: []
  paths:
    description: Glob patterns of the files and directories to remove. A mount point is emptied.
    type: list
    elements: str
    default: []
  kept:
    description: Glob patterns of the directories that stay, even inside O(paths).
    type: list
    elements: str
    default: []
  written:
    description: Glob patterns of the files to remove if KubeForge wrote them.
    type: list
    elements: str
    default: []
  users:
    description: The users to delete if M(kubeforge.machine.users) created them.
    type: list
    elements: str
    default: []
  unused_directories:
    description: Glob patterns of the directories to remove if they are empty afterwards.
    type: list
    elements: str
    default: []
  group:
    description: The shared group of those users.
    type: str
    required: true
  linked:
    description: >-
      For each of O(paths) that may be a symlink, glob patterns of KubeForge's entries in its target.
    type: dict
    default: {}
"""

EXAMPLES = """
- name: Remove what the roles put on a machine
  kubeforge.machine.reset: {units: [etcd], paths: [/var/lib/etcd], group: kubeforge}
"""
