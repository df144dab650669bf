"""A volume call that hangs delays only what needs its result."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from control_plane.node.kubelet.pods.references import References
from tests.parity.kubelet.scenarios import container
from tests.unit.control_plane.node.kubelet.scripted_node import wait_until

VOLUMES = [
    {"name": "data", "persistentVolumeClaim": {"claimName": "c"}},
    {"name": "conf", "configMap": {"name": "m"}},
]
MOUNTS = [{"name": "data", "mountPath": "/data"}, {"name": "conf", "mountPath": "/conf"}]
PROBE = {"exec": {"command": ["liveness"]}, "periodSeconds": 1, "failureThreshold": 1}


class Api:
    """Serves a PVC, unless it ``hangs``, and a ConfigMap."""

    def __init__(self) -> None:
        self.hangs = False
        self.is_hanging = asyncio.Event()
        self.text = "old"

    async def claim(self, *_: object) -> Any:
        if self.hangs:
            self.is_hanging.set()
            await asyncio.Event().wait()
        return {"metadata": {"name": "c"}}, {
            "metadata": {"name": "pv"},
            "spec": {"hostPath": {"path": "/data"}},
        }

    async def lookup(self, *_: object) -> Any:
        return {"data": {"key": self.text}}


@pytest.fixture
def api(monkeypatch: pytest.MonkeyPatch) -> Api:
    server = Api()
    monkeypatch.setattr(References, "claim", server.claim)
    monkeypatch.setattr(References, "lookup", server.lookup)
    monkeypatch.setattr("control_plane.node.kubelet.volumes.operations.REFRESH_WAIT_SECONDS", 0.01)
    return server


def is_ready(node: Any, pod: Any) -> bool:
    return any(status["ready"] for status in node.status(pod).get("containerStatuses", ()))


async def test_container_restarts_and_other_volumes_are_updated_while_a_refresh_hangs(node, api):
    pod = node.pod("exit-1", containers=[container(volumeMounts=MOUNTS)], volumes=VOLUMES)
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await node.wait_for_status(pod, "Running")
        api.hangs = True
        pods.add_api_pod(pod)
        await api.is_hanging.wait()
        api.text = "new"
        node.inject()
        await wait_until(lambda: node.calls.count("StartContainer target") == 2)
        file = Path(node.directory, "pods/uid-p/volumes/kubernetes.io~configmap/conf/key")
        await wait_until(lambda: file.read_text() == "new")
        pods.on_delete(pod)
        await wait_until(lambda: not file.parent.exists())


async def test_probes_are_reported_while_a_restarted_kubelet_waits_for_a_volume(node, api):
    pod = node.pod(
        "unhealthy", containers=[container(volumeMounts=MOUNTS, readinessProbe=PROBE)], volumes=VOLUMES
    )
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await wait_until(lambda: is_ready(node, pod))
        pod["status"] = node.status(pod)
    api.hangs = True
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await api.is_hanging.wait()
        assert is_ready(node, pod)
        node.inject()
        await wait_until(lambda: not is_ready(node, pod))


async def test_other_volumes_are_refreshed_while_a_restarted_kubelet_waits_for_a_volume(
    node, api, monkeypatch
):
    monkeypatch.setattr("control_plane.node.kubelet.volumes.operations._REFRESH_INTERVAL_SECONDS", 0.01)
    pod = node.pod(containers=[container(volumeMounts=MOUNTS)], volumes=VOLUMES)
    file = Path(node.directory, "pods/uid-p/volumes/kubernetes.io~configmap/conf/key")
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        pod["status"] = await node.wait_for_status(pod, "Running")
    api.hangs = True
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        api.text = "new"
        await wait_until(lambda: file.read_text() == "new")
        api.text = "newer"
        await wait_until(lambda: file.read_text() == "newer")
        pods.on_delete(pod)
        await wait_until(lambda: not file.parent.exists())
