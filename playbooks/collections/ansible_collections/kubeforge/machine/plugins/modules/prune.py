"""Documents the action plugin of the same name."""

DOCUMENTATION = """
module: prune
short_description: Remove the features that a machine should no longer have
description:
  - >-
    Stops their units, and removes their files, users, interfaces and packages. Files that were there before
    are restored.
  - It removes the recorded files of every role that no wanted feature has.
author: KubeForge
options:
  features:
    description: All features by name, each with its C(role), C(units), C(removable) and its cleanup.
    type: dict
    required: true
  wanted:
    description: The names of the features that the machine should have.
    type: list
    elements: str
    required: true
  volume_directory:
    description: >-
      The directory that node-storage should use, if it is wanted. The task fails if the service has volumes
      in another one.
    type: str
    default: ""
  held:
    description: Whether a rollout holds back changes, so that services may still use their previous features.
    type: bool
    default: false
  used_while_held:
    description: The features that stay while O(held) is true, because other machines may still use them.
    type: list
    elements: str
    default: []
  only_volumes:
    description: Only check C(volume_directory), and remove nothing.
    type: bool
    default: false
"""

EXAMPLES = """
- name: Remove unwanted features
  kubeforge.machine.prune:
    features: "{{ kubeforge_feature_table }}"
    wanted: "{{ kubeforge_features }}"
"""
