"""What the kubelet still does for the pods of a paused namespace."""

import os
from typing import Any, cast

import pytest

from control_plane.client import informer, paused_namespaces
from control_plane.node.kubelet import informers
from control_plane.node.kubelet.pods.manager import PodManager
from tests.parity.kubelet.scenarios import container
from tests.unit.control_plane.node.kubelet.scripted_node import wait_until


@pytest.fixture
def pause(monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.setitem(paused_namespaces.stand_ins, "pods", paused_namespaces.keep)
    return lambda: monkeypatch.setitem(paused_namespaces.reasons, "d", "for a test")


def watch_pods(pods: PodManager) -> informer.Informer[Any]:
    source = informers.build_informers(cast(Any, None), "n").pods
    source.add_handler(
        on_add=pods.add_api_pod, on_update=lambda _, pod: pods.add_api_pod(pod), on_delete=pods.on_delete
    )
    return source


def revised(pod: dict[str, Any], version: int, status: dict[str, Any], **metadata: Any) -> dict[str, Any]:
    metadata = {**pod["metadata"], "resourceVersion": str(version), **metadata}
    return {**pod, "metadata": metadata, "status": status}


async def test_pod_that_finishes_keeps_its_logs(node, pause):
    pod = node.pod("exit-0", restartPolicy="Never")
    async with node.kubelet() as pods:
        source = watch_pods(pods)
        source._apply_event("ADDED", revised(pod, 1, {}))
        await node.wait_for_status(pod, "Running")
        pause()
        node.inject()
        status = await node.wait_for_status(pod, "Succeeded")
        source._apply_event("MODIFIED", revised(pod, 2, status))
        worker = node.parts.base.workers.get("uid-p")
        assert not worker.removed
        await wait_until(lambda: worker.resources_released)
        assert os.listdir(node.directory / "logs") == ["d_p_uid-p"]


async def test_finished_pod_keeps_its_status_after_the_restart(node, pause):
    pod = node.pod("exit-0", restartPolicy="Never")
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await node.wait_for_status(pod, "Running")
        node.inject()
        status = await node.wait_for_status(pod, "Succeeded")
    pause()
    async with node.kubelet() as pods:
        watch_pods(pods)._apply_event("ADDED", revised(pod, 2, status))
        worker = node.parts.base.workers.get("uid-p")
        assert worker is not None
        await wait_until(lambda: worker.resources_released)
        assert node.status(pod) == status


async def test_pod_that_never_started_can_be_deleted(node, pause):
    pod = node.pod()
    pause()
    async with node.kubelet() as pods:
        deletion = {"deletionTimestamp": "2026-01-01T00:00:00Z", "deletionGracePeriodSeconds": 30}
        watch_pods(pods)._apply_event("ADDED", revised(pod, 1, {"phase": "Pending"}, **deletion))
        assert "uid-p" in node.parts.base.workers
        await node.wait_for_status(pod, "Failed")
    assert "RunPodSandbox" not in node.calls


async def test_pod_that_fails_its_readiness_probe_becomes_unready(node, pause):
    probe = {"exec": {"command": ["liveness"]}, "periodSeconds": 1, "failureThreshold": 1}
    pod = node.pod("unhealthy", containers=[container(readinessProbe=probe)])

    def is_ready() -> bool:
        return any(item["ready"] for item in node.status(pod).get("containerStatuses") or ())

    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await wait_until(is_ready)
        status = node.status(pod)
    pause()
    async with node.kubelet() as pods:
        pods.add_api_pod(revised(pod, 2, status))
        await node.wait_for_event("NamespacePaused")
        node.inject()
        await wait_until(lambda: not is_ready())
