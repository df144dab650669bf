"""Scenarios that bring workloads to the limits in `tests/support/promises.py`."""

from tests.interleavings.cluster import KUBELETS, SCHEDULER
from tests.interleavings.scenarios.manifests import manifest, node, pod, template, workload
from tests.interleavings.scenarios.services import service
from tests.interleavings.user import User, scenario

#: After this long, no fault explains that a controller does not know a pod's state.
_KNOWN_SECONDS = 60


async def _update(user: User, kind: str, count: int, **pod_spec):
    await user.wait(_KNOWN_SECONDS)
    await user.change(f"{kind}/web", spec={"template": template(image="app:2", **pod_spec)})
    user.expect("Pod", "spec.containers.0.image", ["app:2"] * count)


async def _update_deployment(user: User):
    await user.given(node("a"))
    strategy = {"rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}}
    await user.create(workload("Deployment", replicas=3, strategy=strategy))
    await _update(user, "Deployment", 3)


@scenario("deployment-controller", others=("replicaset-controller", KUBELETS))
async def deployment_limits(user: User):
    await _update_deployment(user)


@scenario("replicaset-controller", others=("deployment-controller", KUBELETS))
async def deployment_limits_with_lagging_statuses(user: User):
    await _update_deployment(user)


async def _update_daemon_set(user: User, **limits: int):
    await user.given(node("a"), node("b"))
    strategy = {"rollingUpdate": limits}
    await user.create(workload("DaemonSet", pods=template(nodeName=None), updateStrategy=strategy))
    await _update(user, "DaemonSet", 2, nodeName=None)


@scenario("daemonset-controller", others=(SCHEDULER, KUBELETS))
async def daemonset_max_unavailable(user: User):
    await _update_daemon_set(user, maxUnavailable=1)


@scenario("daemonset-controller", others=(SCHEDULER, KUBELETS))
async def daemonset_max_surge(user: User):
    await _update_daemon_set(user, maxSurge=1, maxUnavailable=0)


@scenario("statefulset-controller", others=(KUBELETS,))
async def statefulset_order(user: User):
    await user.given(node("a"))
    await user.create(workload("StatefulSet", replicas=3))
    await user.wait(_KNOWN_SECONDS)
    await user.change("StatefulSet/web", spec={"replicas": 1})
    user.expect("Pod", "metadata.name", ["web-0"])


@scenario("statefulset-controller", others=(KUBELETS,))
async def statefulset_max_unavailable(user: User):
    await user.given(node("a"))
    settings = {"podManagementPolicy": "Parallel", "updateStrategy": {"rollingUpdate": {"maxUnavailable": 2}}}
    await user.create(workload("StatefulSet", replicas=3, **settings))
    await _update(user, "StatefulSet", 3)


@scenario("job-controller", others=(KUBELETS,))
async def job_parallelism(user: User):
    await user.given(node("a"))
    spec = {"template": template("job", "run=2s", restartPolicy="Never"), "completions": 3, "parallelism": 2}
    await user.create(manifest("Job", "j", spec=spec))
    user.expect("Job/j", "status.succeeded", 3)


@scenario("disruption-controller", others=(KUBELETS,), irreplaceable=".")
async def drain_with_pdb(user: User):
    names = ("first", "second", "third")
    await user.given(node("a"), *map(pod, names))
    await user.create(manifest("PodDisruptionBudget", "web", spec={"minAvailable": 1, "selector": {}}))
    for _ in range(4):
        await user.wait(15)
        for name in names:
            await user.evict(f"Pod/{name}")
    user.expect_count("Pod", 1)


@scenario("endpoints-controller", "endpointslice-controller", irreplaceable=".")
async def unready_pod_leaves_its_endpoints(user: User):
    # No kubelet runs, so the script writes the status, and a deletion must not wait for one.
    await user.given(node("a"), pod("web", terminationGracePeriodSeconds=0))
    await user.create(service(selector={"app": "web"}))
    for is_ready in (True, False):
        conditions = [{"type": "Ready", "status": str(is_ready)}]
        status = {"phase": "Running", "podIP": "10.128.0.2", "conditions": conditions}
        await user.change("Pod/web", "status", status=status)
        await user.wait()
    user.expect("EndpointSlice", "endpoints.0.conditions.ready", [False])
