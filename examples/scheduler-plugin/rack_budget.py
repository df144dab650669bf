"""Limits the CPU that pods may request in each rack, for racks with a limited power supply.

pluginConfig:
- name: RackBudget
  args: {label: example.com/rack, cpus: 200}
"""

import datetime

import numpy as np

NOT_BEFORE = "example.com/not-before"


class RackBudget:
    reason = "node(s) were in racks whose budget is used up"

    def __init__(self, args):
        self.label = args.get("label", "example.com/rack")
        self.budget = int(args["cpus"]) * 1000

    def _left(self, nodes):
        """The remaining budget of each node's rack, in millicores. A node without a rack has the full one."""
        racks = nodes.groups(self.label) + 1
        used = np.bincount(racks, weights=nodes.requested("cpu"))
        used[0] = 0
        return self.budget - used[racks]

    def filter(self, pod, nodes):
        return self._left(nodes) >= pod.requests.get("cpu", 0)

    def score(self, pod, nodes):
        return np.clip(100 * self._left(nodes) / self.budget, 0, 100)

    async def permit(self, pod, node):
        """A pod may name the time before which it must not start."""
        since = pod.annotations.get(NOT_BEFORE)
        if since and datetime.datetime.fromisoformat(since) > datetime.datetime.now(datetime.UTC):
            return f"not before {since}"
        return ""
