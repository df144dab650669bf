"""Each check in ``tests/support/promises.py`` reports a write that breaks its promise."""

import pytest

from tests.support.promises import Promises


def item(kind: str, name: str, owner: str = "", status: dict | None = None, labels=None, **spec) -> dict:
    metadata = {
        "name": name,
        "uid": name,
        "namespace": "" if kind == "Node" else "ns",
        "labels": labels or {},
    }
    if owner:
        owner_kind, _, uid = owner.partition("/")
        metadata["ownerReferences"] = [{"kind": owner_kind, "uid": uid, "controller": True}]
    return {"kind": kind, "metadata": metadata, "spec": spec, "status": status or {}}


def pod(name: str, owner: str = "", *, ready: bool = True, node: str = "", revision: str = "old") -> dict:
    status = {"conditions": [{"type": "Ready", "status": str(ready)}]}
    return item("Pod", name, owner, status, {"controller-revision-hash": revision}, nodeName=node)


def deleted(obj: dict) -> dict:
    return {**obj, "metadata": {**obj["metadata"], "deletionTimestamp": "now"}}


def evicted(name: str) -> list[dict]:
    target = pod(name)
    target["status"]["conditions"].append({"type": "DisruptionTarget", "reason": "EvictionByEvictionAPI"})
    return [target, deleted(target)]


def rolling(**limits: int) -> dict:
    return {"type": "RollingUpdate", "rollingUpdate": limits}


def replica_set(name: str, replicas: int) -> dict:
    return item("ReplicaSet", name, "Deployment/web", replicas=replicas)


def daemon_set(**limits: int) -> list[dict]:
    owner = item("DaemonSet", "web", template={}, updateStrategy=rolling(**limits))
    return [owner, item("Node", "a"), item("Node", "b"), *(pod(name, DAEMON, node=name) for name in "ab")]


def stateful_set(replicas: int = 2, policy: str = "OrderedReady", **limits: int) -> list[dict]:
    owner = item(
        "StatefulSet", "web", replicas=replicas, podManagementPolicy=policy, updateStrategy=rolling(**limits)
    )
    return [owner, pod("web-0", STATEFUL), pod("web-1", STATEFUL)]


DAEMON, STATEFUL = "DaemonSet/web", "StatefulSet/web"
DEPLOYMENT = [
    item("Deployment", "web", replicas=2, strategy=rolling(maxSurge=1, maxUnavailable=0)),
    replica_set("old", 2),
    *(pod(name, "ReplicaSet/old") for name in "ab"),
]
#: What exists, the controller's writes, and the promise that only the last of them breaks.
CASES = {
    "deployment-surge": (DEPLOYMENT, [replica_set("new", 1), replica_set("new", 2)], "maxSurge"),
    "deployment-availability": (DEPLOYMENT, [replica_set("old", 1)], "maxUnavailable"),
    "replica-set": (DEPLOYMENT, [deleted(pod("a", "ReplicaSet/old"))], "replicas"),
    "daemon-availability": (
        daemon_set(maxUnavailable=1),
        [deleted(pod(name, DAEMON, node=name)) for name in "ab"],
        "maxUnavailable",
    ),
    "daemon-surge": (
        daemon_set(maxSurge=1),
        [pod(name * 2, DAEMON, ready=False, node=name, revision="new") for name in "ab"],
        "maxSurge",
    ),
    "stateful-creation": (
        stateful_set(4),
        [pod(f"web-{number}", STATEFUL, ready=False) for number in (2, 3)],
        "its order",
    ),
    "stateful-scale-down": (
        stateful_set(0),
        [deleted(pod(f"web-{number}", STATEFUL)) for number in (1, 0)],
        "its order",
    ),
    "stateful-update-order": (stateful_set(), [deleted(pod("web-0", STATEFUL))], "its order"),
    "stateful-partition": (stateful_set(partition=2), [deleted(pod("web-1", STATEFUL))], "update strategy"),
    "stateful-availability": (
        stateful_set(policy="Parallel"),
        [deleted(pod(f"web-{number}", STATEFUL)) for number in (1, 0)],
        "maxUnavailable",
    ),
    "job": ([item("Job", "j", parallelism=1)], [pod(name, "Job/j") for name in "ab"], "parallelism"),
    "pdb": (
        [item("PodDisruptionBudget", "web", "", {"desiredHealthy": 1}, selector={}), pod("a"), pod("b")],
        evicted("a") + evicted("b"),
        "is broken",
    ),
}


def promises_with(objects: list[dict]) -> Promises:
    promises = Promises(lag=10)
    for obj in objects:
        promises.check_change(obj, 0, removed=False, by_user=True)
    return promises


@pytest.mark.parametrize("name", CASES)
def test_only_the_write_beyond_the_limit_breaks_a_promise(name: str) -> None:
    objects, writes, promise = CASES[name]
    promises = promises_with(objects)
    *kept, [broken] = (promises.check_change(obj, 20, removed=False, by_user=False) for obj in writes)
    assert not any(kept)
    assert promise in broken


def test_an_unready_pod_may_stay_in_its_endpoints_only_for_the_lag() -> None:
    endpoints = item("Endpoints", "web") | {
        "subsets": [{"addresses": [{"targetRef": {"name": "a", "uid": "a"}}]}]
    }
    service = item("Service", "web", selector={"app": "web"}, type="ClusterIP")
    promises = promises_with([service, endpoints, pod("a")])
    promises.check_change(pod("a", ready=False), 20, removed=False, by_user=True)
    assert promises.check_endpoints(30) == []
    assert promises.check_endpoints(31) == ["Service ns/web keeps the unready pod a in its Endpoints"]
