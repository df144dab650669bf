"""The accepted differences that the scenarios show. accepted_differences.yaml gives the reasons."""

import copy
import functools
import operator
from typing import Any

from tests.parity.kubelet_node.harness import Outcomes

_BIG = {"health": "Healthy", "resourceID": "driver.test/shared=big"}
_SMALL = {"health": "Unhealthy", "resourceID": "driver.test/shared=small"}
#: The values of 1.36 for the ``kind: version`` differences, by scenario and path.
_NEWER_VALUES: dict[tuple[Any, ...], Any] = {
    # container-page-faults
    **{
        ("summary", "pods", pod, "containers", name, "memory", field): value
        for pod, name in (("two", "b"), ("two", "target"), ("volumes", "target"))
        for field, value in (("availableBytes", True), ("pageFaults", 70), ("majorPageFaults", 7))
    },
    **{
        ("summary", "pods", pod, "memory", field): containers * value
        for pod, containers in (("two", 2), ("volumes", 1))
        for field, value in (("pageFaults", 70), ("majorPageFaults", 7))
    },
    # projected-link-owner
    ("volume-files", "files", "projected-user", "/v0/auth"): "lrwxrwxrwx 1000:0 -> ..data/auth",
    # user-namespace-size
    ("user-namespaces", "ranges"): [[0, 2 * 65536, 0]] * 4,
    # claim-device-status
    ("resource-claims", "pod resources of parts"): [["target", "shared", "big", "small"]],
    ("resource-claims", "pods", "part", "target.health"): [{"name": "claim:entry/big", "resources": [_BIG]}],
    ("resource-claims", "pods", "parts", "target.health"): [
        {"name": "claim:entry/big", "resources": [_BIG]},
        {"name": "claim:entry/small", "resources": [_SMALL]},
    ],
    ("resource-claims", "pods", "whole", "target.health"): [
        {"name": "claim:entry", "resources": [_BIG, _SMALL]}
    ],
}


def adjust(upstream: Outcomes, version: str) -> Outcomes:
    """Returns the outcomes of upstream's ``version`` with the values that our kubelet has instead."""
    expected = copy.deepcopy(upstream)
    for (*parents, key), value in _NEWER_VALUES.items():
        if version.startswith("1.34.") and parents[0] in expected:
            functools.reduce(operator.getitem, parents, expected)[key] = value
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
