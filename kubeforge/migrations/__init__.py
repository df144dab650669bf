"""Changes what others depend on in a running cluster: the API's address, the CIDRs and the CNI plugin.

Each change adds the new beside the old, moves every user, and removes the old. `interface.py` says what a
kind of change provides, and `kubeforge.commands.migration` runs the steps.

Uses: addons, config, converge, effects, health, images, inventory, objects, preflight, rollout, ssh, state,
workloads.
"""
