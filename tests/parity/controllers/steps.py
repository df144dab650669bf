"""The actions that sequences consist of.

A sequence is a list of steps, and a step is a list of actions. All sequences have the same length, so that
many can run in lock step. ``PREFIX`` in any string stands for the sequence's namespace, and begins the names
of its cluster-scoped objects.
"""

import random
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

PREFIX = "@ns@"
HOLD = "example.com/hold"
#: A node that is always ready. Pods on it stay terminating until a step removes them.
SHARED_NODE = "shared"
STEPS = 11
#: In this step, the API server may reject some of the controllers' writes, until the restart that follows.
FAILING_STEP = 5
#: This step is applied while the controller manager is down.
RESTART_STEP = 6
#: This one is too. Only afterwards does the pod garbage collector run, because it acts on a timer.
LAST_STEP = STEPS - 1
#: An object's name, its position among the sequence's objects of that kind, or "*" for all of them.
type Target = str | int


class Action(msgspec.Struct, frozen=True, omit_defaults=True):
    """``actions.py`` has a method for each verb."""

    verb: str
    kind: str = ""
    target: Target = ""
    body: Any = None


type Step = list[Action]
type Sequence = list[Step]


def create(kind: str, name: str, metadata: dict[str, Any] | None = None, **fields: Any) -> Action:
    """An ownerReference needs only ``kind`` and ``name``. A ``uid`` that is left out is looked up."""
    return Action("create", kind, name, {"metadata": metadata or {}, **fields})


def patch_spec(kind: str, target: Target, **spec: Any) -> Action:
    return Action("patch", kind, target, {"spec": spec})


def patch_metadata(kind: str, target: Target, **metadata: Any) -> Action:
    return Action("patch", kind, target, {"metadata": metadata})


def patch_status(kind: str, target: Target, **status: Any) -> Action:
    return Action("patch_status", kind, target, {"status": status})


def delete(kind: str, target: Target, policy: str = "Background") -> Action:
    return Action("delete", kind, target, policy)


def delete_with_finalizer(kind: str, target: Target) -> Action:
    """Adds a finalizer and deletes the object, which stays until ``remove_finalizers``."""
    return Action("hold", kind, target)


def remove_finalizers(kind: str) -> Action:
    return Action("release", kind, "*")


def set_pod_state(state: str, target: Target = "*") -> Action:
    """Reports a state from ``actions.POD_STATES`` as the kubelet would."""
    return Action("report", "Pod", target, state)


#: Removes the terminating pods, as the kubelet does when their containers have stopped.
PODS_STOP = Action("stop", "Pod", "*")


def reject_writes(*writes: str) -> Action:
    """Makes writes such as ``CREATE-pods`` or ``UPDATE-jobs.status`` fail for the controllers."""
    return Action("reject", body=list(writes))


def random_propagation_policy(rng: random.Random) -> str:
    return rng.choice(("Background", "Foreground", "Orphan"))


def random_subset(rng: random.Random, chance: float = 0.3, **fields: Any) -> dict[str, Any]:
    """Returns a random subset of the fields."""
    return {name: value for name, value in fields.items() if rng.random() < chance}


def pod_spec(image: str = "v1", **fields: Any) -> dict[str, Any]:
    return {"containers": [{"name": "main", "image": image}], **fields}


def random_sequence(
    rng: random.Random, setup: Step, choices: Mapping[Callable[[], Step], int], writes: tuple[str, ...]
) -> Sequence:
    """Returns the setup and random steps. ``choices`` has weights, and one of ``writes`` may fail."""

    def choose() -> Step:
        return rng.choices(list(choices), list(choices.values()))[0]()

    steps = [setup, *(choose() for _ in range(STEPS - 2)), []]
    if writes and rng.random() < 0.4:
        steps[FAILING_STEP].insert(0, reject_writes(rng.choice(writes)))
    # Several changes at once cannot race with a controller that is down.
    steps[RESTART_STEP] += choose()
    if rng.random() < 0.04:
        steps[LAST_STEP] = [Action("delete_namespace")]
    return steps
