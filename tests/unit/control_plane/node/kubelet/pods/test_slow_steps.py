"""No change of a pod's status waits for a slow call to the runtime."""

import asyncio
from typing import Any

import pytest

from control_plane.node.kubelet.pods import worker
from control_plane.node.kubelet.status import conditions
from tests.parity.kubelet.scenarios import TARGET, container
from tests.unit.control_plane.node.kubelet.scripted_node import Node, fail, wait_until

PROBE = {"exec": {"command": ["liveness"]}, "periodSeconds": 1, "failureThreshold": 1}
DEBUG = container("debug", imagePullPolicy="Always")


@pytest.fixture(autouse=True)
def report_early(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(worker, "_SLOW_START_SECONDS", 0.01)


class Hang:
    """Blocks one CRI call until it is released."""

    def __init__(self, node: Node, call: str) -> None:
        self.entered, self.released = asyncio.Event(), asyncio.Event()
        node.before[call] = self._wait

    async def _wait(self) -> None:
        self.entered.set()
        await self.released.wait()


def is_ready(node: Node, pod: Any) -> bool:
    return conditions.is_condition_true(node.status(pod), "Ready")


def status_of(node: Node, pod: Any, name: str = TARGET) -> dict[str, Any]:
    statuses = node.status(pod).get("containerStatuses", ())
    return next((status for status in statuses if status["name"] == name), {"state": {}})


def with_spec(pod: Any, **fields: Any) -> Any:
    return {**pod, "spec": {**pod["spec"], **fields}}


@pytest.mark.parametrize("call", ["PullImage", "CreateContainer", "StartContainer"])
async def test_failed_readiness_probe_is_reported_while_a_debug_container_starts(node, call):
    pod = node.pod("unhealthy", containers=[container(readinessProbe=PROBE)])
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await wait_until(lambda: is_ready(node, pod))
        hang = Hang(node, call)
        pods.add_api_pod(with_spec(pod, ephemeralContainers=[DEBUG]))
        await hang.entered.wait()
        node.inject()
        await wait_until(lambda: not is_ready(node, pod))
        assert node.status(pod)["ephemeralContainerStatuses"][0]["state"] == {
            "waiting": {"reason": "ContainerCreating"}
        }
        hang.released.set()


async def test_failed_readiness_probe_is_reported_during_a_liveness_kill(node):
    target = container(livenessProbe=PROBE, readinessProbe={**PROBE, "failureThreshold": 2})
    pod = node.pod("unhealthy", containers=[target])
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await wait_until(lambda: is_ready(node, pod))
        hang = Hang(node, "StopContainer")
        node.inject()
        await hang.entered.wait()
        await wait_until(lambda: not is_ready(node, pod))
        assert "running" in status_of(node, pod)["state"]


async def test_failed_readiness_probe_is_reported_while_the_runtime_cannot_be_read(node):
    pod = node.pod("unhealthy", containers=[container(readinessProbe=PROBE)])
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await wait_until(lambda: is_ready(node, pod))
        node.before["ContainerStatus"] = fail
        await asyncio.gather(node.parts.base.cache.refresh_pod_status("uid-p"), return_exceptions=True)
        node.inject()
        await wait_until(lambda: not is_ready(node, pod))


async def test_readiness_gate_is_applied_during_a_pull(node):
    pod = node.pod(readinessGates=[{"conditionType": "a.test/gate"}])
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await node.wait_for_status(pod, "Running")
        hang, pod = Hang(node, "PullImage"), with_spec(pod, ephemeralContainers=[DEBUG])
        pods.add_api_pod(pod)
        await hang.entered.wait()
        pods.add_api_pod({**pod, "status": {"conditions": [{"type": "a.test/gate", "status": "True"}]}})
        await wait_until(lambda: is_ready(node, pod))


async def test_earlier_containers_are_probed_and_reported_while_a_later_one_is_pulled(node):
    absent = container("absent", image="registry.test/absent:1", imagePullPolicy="Never")
    pod = node.pod(containers=[container(startupProbe=PROBE, readinessProbe=PROBE), absent, DEBUG])
    Hang(node, "PullImage")
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await wait_until(lambda: status_of(node, pod).get("ready"))
        assert status_of(node, pod, "absent")["state"]["waiting"]["reason"] == "ErrImageNeverPull"


async def test_container_is_neither_running_nor_probed_before_its_post_start_hook_returns(node):
    hooked = container("hooked", readinessProbe=PROBE, lifecycle={"postStart": {"sleep": {"seconds": 3600}}})
    pod = node.pod("unhealthy", containers=[container(readinessProbe=PROBE), hooked])
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await wait_until(lambda: status_of(node, pod).get("ready") and "StartContainer hooked" in node.calls)
        node.inject()
        await wait_until(lambda: not status_of(node, pod)["ready"])
        assert status_of(node, pod, "hooked")["state"] == {"waiting": {"reason": "ContainerCreating"}}


async def test_container_that_is_replaced_does_not_finish_its_pod_during_the_pull(node):
    pod = node.pod(restartPolicy="Never")
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await wait_until(lambda: is_ready(node, pod))
        hang = Hang(node, "PullImage")
        pods.add_api_pod(with_spec(pod, containers=[container(image="registry.test/app:2")]))
        await hang.entered.wait()
        await wait_until(lambda: not is_ready(node, pod))
        assert status_of(node, pod)["state"] == {"waiting": {"reason": "ContainerCreating"}}
        hang.released.set()
        await wait_until(lambda: is_ready(node, pod))
        assert status_of(node, pod)["restartCount"] == 1


async def test_pod_succeeds_while_a_debug_container_is_pulled(node):
    pod = node.pod("exit-0", restartPolicy="Never")
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await node.wait_for_status(pod, "Running")
        hang = Hang(node, "PullImage")
        pods.add_api_pod(with_spec(pod, ephemeralContainers=[DEBUG]))
        await hang.entered.wait()
        node.inject()
        await node.wait_for_status(pod, "Succeeded")


async def test_active_deadline_fails_a_pod_during_a_pull(node):
    pod = node.pod(containers=[container(imagePullPolicy="Always")])
    hang = Hang(node, "PullImage")
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await hang.entered.wait()
        pods.add_api_pod(with_spec(pod, activeDeadlineSeconds=1))
        assert (await node.wait_for_status(pod, "Failed"))["reason"] == "DeadlineExceeded"


@pytest.mark.parametrize("fails", [False, True])
async def test_container_exits_are_reported_while_the_sandbox_cannot_be_stopped(node, fails):
    pod = node.pod()
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await wait_until(lambda: is_ready(node, pod))
        Hang(node, "StopPodSandbox")
        if fails:
            node.before["StopPodSandbox"] = fail
        pods.add_api_pod(
            {**pod, "metadata": {**pod["metadata"], "deletionTimestamp": "2030-01-01T00:00:00Z"}}
        )
        await wait_until(lambda: "terminated" in status_of(node, pod)["state"])
        assert (is_ready(node, pod), node.status(pod)["phase"]) == (False, "Running")
