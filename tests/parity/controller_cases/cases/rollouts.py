"""Rollouts in small steps. Each implementation picks other pods, so these compare the promises they keep."""

from control_plane.api.meta import is_condition_true, is_deleting, name_of
from tests.parity.controller_cases.cases import _workloads as workloads
from tests.parity.controller_cases.cases._workloads import image_of, running, template
from tests.parity.controller_cases.suite import Suite
from tests.parity.controllers.promise_log import PromiseLog

SUITE = Suite("deployment,replicaset,statefulset,daemonset")
_PODS = 3


def _rolling(kind: str, **limits: int | str) -> dict:
    return {"strategy" if kind == "Deployment" else "updateStrategy": {"rollingUpdate": limits}}


async def _step(case, log: PromiseLog, most: int) -> bool:
    """Removes the terminating pods and starts up to ``most`` others. Returns whether there were any."""
    await case.settle()
    await log.begin_step()
    pods = await case.list("Pod")
    waiting = [pod for pod in await workloads.active_pods(case) if not is_condition_true(pod, "Ready")]
    for pod in waiting[:most]:
        await case.set_status("Pod", name_of(pod), **running())
    for pod in filter(is_deleting, pods):
        await case.delete("Pod", name_of(pod), grace=0)
    return bool(waiting) or any(map(is_deleting, pods))


async def _run_to_completion(case, log: PromiseLog, image: str, most: int = 1) -> None:
    for _ in range(30):
        if not await _step(case, log, most) and {image_of(pod) for pod in await case.list("Pod")} == {image}:
            return
    raise AssertionError("The rollout did not finish.")


@SUITE.table(
    {
        "deployment-surge": ("Deployment", {"maxSurge": 2, "maxUnavailable": 0}, {}),
        "deployment-no-surge": ("Deployment", {"maxSurge": 0, "maxUnavailable": "50%"}, {}),
        "daemon-set-surge": ("DaemonSet", {"maxSurge": 1, "maxUnavailable": 0}, {}),
        "daemon-set-no-surge": ("DaemonSet", {"maxUnavailable": "50%"}, {}),
        "stateful-set": ("StatefulSet", {}, {}),
        "stateful-set-parallel": ("StatefulSet", {"maxUnavailable": 2}, {"podManagementPolicy": "Parallel"}),
    }
)
async def rollout_keeps_its_limits(case, row):
    kind, limits, spec = row
    if kind == "DaemonSet":
        spec = {"template": template(nodeSelector=await workloads.create_nodes(case, "abcdef"[:_PODS]))}
    else:
        spec = {"replicas": _PODS, **spec}
    log = PromiseLog(case.cluster)
    await workloads.create_workload(case, kind, **spec, **_rolling(kind, **limits))
    await _run_to_completion(case, log, "v1", _PODS)
    await workloads.set_image(case, kind, "v2")
    await _run_to_completion(case, log, "v2")
    case.note("pods", len(await case.list("Pod")))
    assert not (broken := log.broken_promises(case.namespace)), broken


@SUITE.case
async def rollout_keeps_its_limits_while_an_old_status_lags(case):
    """While its deletions are rejected, the old ReplicaSet counts pods that are about to go."""
    log = PromiseLog(case.cluster)
    await workloads.create_workload(
        case, "Deployment", 4, **_rolling("Deployment", maxSurge=2, maxUnavailable=0)
    )
    await _run_to_completion(case, log, "v1", 4)
    await case.reject("DELETE-pods")
    await workloads.set_image(case, "Deployment", "v2")
    for _ in range(2):
        await _step(case, log, 1)
    await case.settle()
    assert not (broken := log.broken_promises(case.namespace)), broken
    case.note("sets", {image_of(item): item["spec"]["replicas"] for item in await case.list("ReplicaSet")})
