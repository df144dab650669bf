"""Generates sequences for node life cycle, taint eviction, pod garbage collection and IPAM."""

import random
from typing import Any

from tests.parity.controllers.steps import (
    PODS_STOP,
    PREFIX,
    Action,
    Sequence,
    create,
    delete,
    delete_with_finalizer,
    patch_metadata,
    patch_spec,
    patch_status,
    pod_spec,
    random_sequence,
    random_subset,
    remove_finalizers,
    set_pod_state,
)

_CONDITIONS = ("MemoryPressure", "DiskPressure", "PIDPressure", "NetworkUnavailable")
_OUT_OF_SERVICE = "node.kubernetes.io/out-of-service"


def name(number: int) -> str:
    return f"{PREFIX}-node-{number}"


def node(number: int, labels: dict[str, str] | None = None, **metadata: Any) -> Action:
    status = {"conditions": [{"type": "Ready", "status": "True"}], "allocatable": {"cpu": "4"}}
    return create("Node", name(number), {"labels": labels, **metadata}, status=status)


def taint(key: str, effect: str = "NoExecute") -> dict[str, str]:
    return {"key": key, "effect": effect}


def set_condition(node_name: str, kind: str, status: str) -> Action:
    return patch_status("Node", node_name, conditions=[{"type": kind, "status": status}])


def life_cycle(rng: random.Random) -> Sequence:
    def any_node() -> str:
        return name(rng.randrange(2))

    def toleration() -> dict[str, Any]:
        key = rng.choice(("a", "b", "", "node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"))
        seconds = random_subset(rng, 0.6, tolerationSeconds=rng.choice((-1, 0, 36000)))
        return {"key": key, "operator": "Exists", "effect": "NoExecute", **seconds}

    def pod(number: int) -> Action:
        # This comes last and replaces the default of 300 seconds, which a slow run could reach.
        long_tolerations = [
            {"key": f"node.kubernetes.io/{key}", "operator": "Exists", "tolerationSeconds": 36000}
            | {"effect": "NoExecute"}
            for key in ("not-ready", "unreachable")
        ]
        tolerations = [toleration() for _ in range(rng.randint(0, 2))] + long_tolerations
        return create("Pod", f"pod-{number}", spec=pod_spec(nodeName=any_node(), tolerations=tolerations))

    def taints() -> list[dict[str, str]]:
        keys = rng.sample(("a", "b", _OUT_OF_SERVICE), rng.randint(0, 2))
        return [taint(key, rng.choice(("NoExecute", "NoExecute", "NoSchedule"))) for key in keys]

    choices = {
        lambda: [set_condition(any_node(), "Ready", rng.choice(("True", "False", "Unknown")))]: 8,
        lambda: [set_condition(any_node(), rng.choice(_CONDITIONS), rng.choice(("True", "False")))]: 3,
        lambda: [patch_spec("Node", any_node(), taints=taints())]: 5,
        lambda: [patch_spec("Node", any_node(), unschedulable=rng.random() < 0.6)]: 2,
        lambda: [patch_metadata("Node", any_node(), labels={"kubernetes.io/os": rng.choice("ab")})]: 1,
        lambda: [pod(rng.randrange(5))]: 3,
        lambda: [set_pod_state(rng.choice(("ready", "ready", "succeeded")), rng.randrange(9))]: 4,
        lambda: [rng.choice((delete, delete_with_finalizer))("Pod", rng.randrange(9))]: 2,
        lambda: [PODS_STOP]: 1,
        lambda: [rng.choice((delete, delete_with_finalizer))("Node", any_node())]: 1,
        lambda: [remove_finalizers("Node"), node(rng.randrange(2))]: 1,
    }
    setup = [node(0), node(1), *(pod(number) for number in range(3))]
    return random_sequence(rng, setup, choices, ("DELETE-pods", "UPDATE-pods.status"))
