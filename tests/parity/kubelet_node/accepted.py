"""The accepted differences that the scenarios show. accepted_differences.yaml gives the reasons."""

import copy
from typing import Any

from tests.parity.kubelet_node.harness import Outcomes


def adjust(upstream: Outcomes) -> Outcomes:
    """Returns upstream's outcomes with the values that our kubelet has instead."""
    expected = copy.deepcopy(upstream)
    if outcome := expected.get("summary"):  # volume-directory-usage
        pod = outcome["pods"]["volumes"]
        for entry in (pod["ephemeral-storage"], pod["volume"]["v0"]):
            entry["inodesUsed"] -= 1
    if outcome := expected.get("device-plugin"):  # init-container-device-health
        for name, devices in (("setup", "cd"), ("sidecar", "e")):
            healths = [{"health": "Healthy", "resourceID": device} for device in devices]
            outcome["reuse"][f"{name}.health"] = [{"name": "plugin.test/card", "resources": healths}]
    if outcome := expected.get("resource-claims"):  # pod-resources-of-request
        outcome["pod resources of part"][0].remove("small")
    if outcome := expected.get("registration"):  # stale-node-resources
        for section in ("capacity", "allocatable"):
            for name in ("ephemeral-storage", "hugepages-1Gi"):
                outcome["restarted"][section].pop(name, None)
    return expected


def explain(_name: str, upstream: dict[str, Any], ours: dict[str, Any]) -> str | None:
    """Explains a pod that both kubelets reject, each with one of two reasons that apply."""
    differing = (key for key in upstream.keys() | ours.keys() if upstream.get(key) != ours.get(key))
    only_reasons_differ = all(
        str(upstream.get(key)).startswith("['Failed | ") and str(ours.get(key)).startswith('["Failed | OutOf')
        for key in differing
    )
    return "rejection-reason-order" if only_reasons_differ else None
