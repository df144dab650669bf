"""PodDisruptionBudgets, stale DisruptionTarget conditions, and the garbage collection of pods."""

from control_plane.api.meta import get_condition
from tests.parity.controller_cases.case import owner_reference
from tests.parity.controller_cases.cases import _workloads as workloads
from tests.parity.controller_cases.cases._workloads import LABELS, LONG_AGO, SELECTOR, ago, running
from tests.parity.controller_cases.suite import Suite

SUITE = Suite(
    "disruption,podgc", flags={"terminated-pod-gc-threshold": "2"}, setup=workloads.create_scalable_crd
)
_PDB = "PodDisruptionBudget"


async def _create_pods(case, count: int, owner: dict | None = None) -> None:
    metadata = {"labels": LABELS, "ownerReferences": [owner] if owner else []}
    for number in range(count):
        await case.create_pod(f"web-{number}", metadata, running())
    await workloads.wait_for_pod_cache(case)


async def _note_pdb(case, name: str = "status") -> None:
    await case.wait_for(_PDB, "web", "status.conditions")
    await case.settle()
    pdb = await case.get(_PDB, "web")
    case.note(name, {**pdb["status"], "conditions": workloads.conditions_of(pdb)})


async def _create_set_of_missing_deployment(case) -> dict:
    await case.reject("DELETE-replicasets")  # The garbage collector would delete it.
    owner = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web", "uid": "gone", "controller": True}
    spec = {"replicas": 4, "selector": SELECTOR, "template": workloads.template()}
    return await case.create("ReplicaSet", "web", {"ownerReferences": [owner]}, spec=spec)


@SUITE.table(
    {
        "custom-resource": lambda case: workloads.create_app(case, replicas=4),
        "deployment": lambda case: workloads.create_workload(case, "Deployment", 4),
        "replica-set-without-its-deployment": _create_set_of_missing_deployment,
        "config-map": lambda case: case.create("ConfigMap", "web"),
        "daemon-set": lambda case: workloads.create_workload(case, "DaemonSet"),
    }
)
async def scale_comes_from_an_owner_that_is_a(case, create_owner):
    await _create_pods(case, 3, owner_reference(await create_owner(case)))
    await case.create(_PDB, "web", spec={"selector": SELECTOR, "minAvailable": "50%"})
    await _note_pdb(case)


@SUITE.table(
    {
        "missing-set": ("apps/v1", "ReplicaSet", "other"),
        "recreated-set": ("apps/v1", "StatefulSet", "web"),
        "missing-controller": ("v1", "ReplicationController", "other"),
        "missing-job": ("batch/v1", "Job", "other"),
        "missing-custom-resource": ("example.com/v2", "App", "other"),
        "unknown-kind": ("example.org/v1", "Thing", "web"),
    }
)
async def no_disruption_is_allowed_for_the_pod_of_a(case, row):
    await workloads.create_workload(case, "StatefulSet", 1)
    await case.reject("DELETE-pods")  # The garbage collector would delete it.
    owner = {**dict(zip(("apiVersion", "kind", "name"), row, strict=True)), "uid": "gone", "controller": True}
    await case.create_pod("web-0", {"labels": LABELS, "ownerReferences": [owner]}, running())
    await case.create(_PDB, "web", spec={"selector": SELECTOR, "maxUnavailable": 1})
    case.note("events", await workloads.events_with(case, "CalculateExpectedPodCountFailed"))
    case.note("allowed", await case.get(_PDB, "web", "status.disruptionsAllowed"))


@SUITE.case
async def pods_without_an_owner_are_reported(case):
    await _create_pods(case, 2)
    selector = {**SELECTOR, "matchExpressions": [{"key": "tier", "operator": "DoesNotExist"}]}
    await case.create(_PDB, "web", spec={"selector": selector, "maxUnavailable": 1})
    await _note_pdb(case)
    case.note("events", await workloads.events_with(case, "UnmanagedPods"))


@SUITE.case
async def pod_with_two_pdbs_is_reported(case):
    for name in ("web", "other"):
        await case.create(_PDB, name, spec={"selector": SELECTOR, "minAvailable": 0})
        await case.wait_for(_PDB, name, "status.conditions")
    await _create_pods(case, 1)
    events = await workloads.events_with(case, "MultiplePodDisruptionBudgets")
    case.note("events", sorted({line.replace('"other"', '"web"') for line in events}))


@SUITE.case
async def granted_eviction_counts_until_it_is_overdue(case):
    await _create_pods(case, 3)
    await case.create(_PDB, "web", spec={"selector": SELECTOR, "minAvailable": 1})
    await case.wait_for(_PDB, "web", "status.disruptionsAllowed", 2)
    await case.set_status(_PDB, "web", disruptedPods={"web-0": ago(-3600), "web-1": ago(118), "gone": ago(0)})
    await workloads.wait_for_event(case, "NotDeleted")
    await _note_pdb(case)


@SUITE.table(
    {
        "old": lambda: {"lastTransitionTime": LONG_AGO},
        "expiring": lambda: {"lastTransitionTime": ago(118)},
        "without-a-time": dict,
    }
)
async def stale_disruption_target_is_reset(case, fields):
    stale = {"type": "DisruptionTarget", "status": "True", "reason": "EvictionByEvictionAPI", **fields()}
    by_kubelet = {**stale, "reason": "TerminationByKubelet"}
    await case.create_pod("stopping", None, {"conditions": [by_kubelet]})
    await case.create_pod("web", None, {"conditions": [stale]})
    await case.wait_for("Pod", "web", "status.conditions.0.status", "False")
    case.note("conditions", [get_condition(pod, "DisruptionTarget") for pod in await case.list("Pod")])


@SUITE.case(slow=True)
async def evicted_and_then_old_pods_are_collected_beyond_the_threshold(case):
    """No other case of this suite may leave finished pods."""
    for name, reason in (("a", "Evicted"), ("b", ""), ("c", ""), ("d", "Evicted"), ("e", "")):
        await case.create_pod(name, None, {"phase": "Failed", "reason": reason})

    async def remaining() -> list[str] | None:
        return names if len(names := await case.names("Pod")) == 2 else None

    case.note("pods", await case.wait_until(remaining, "two pods"))
