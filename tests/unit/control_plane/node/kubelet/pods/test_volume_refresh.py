"""A running pod's volumes are refreshed, even if something that only its start needed is gone."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from control_plane.node.kubelet.pods.references import References
from control_plane.node.kubelet.resource_claims.driver import ClaimError
from control_plane.node.kubelet.resource_claims.manager import ClaimManager
from tests.parity.kubelet.scenarios import container
from tests.unit.control_plane.node.kubelet.scripted_node import wait_until


@pytest.fixture
def data(monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    """The data of every ConfigMap."""
    values = {"key": "old"}

    async def lookup(*_: object) -> Any:
        return {"data": values}

    monkeypatch.setattr(References, "lookup", lookup)
    return values


def serve_runtime_classes(node: Any) -> dict[str, Any]:
    classes = {"sandboxed": {"handler": "runsc"}}
    node.parts.pods.manager._pod_services._runtime_class_informer = SimpleNamespace(lister=classes)
    return classes


@pytest.mark.parametrize("missing", ["runtime-class", "dra-driver"])
async def test_volumes_are_refreshed_without_what_only_a_sandbox_needs(node, data, monkeypatch, missing):
    async def fail_to_prepare(*_: object) -> None:
        raise ClaimError("DRA driver gpu.example is not registered")

    pod = node.pod(
        runtimeClassName="sandboxed",
        containers=[container(volumeMounts=[{"name": "conf", "mountPath": "/conf"}])],
        volumes=[{"name": "conf", "configMap": {"name": "m"}}],
    )
    file = Path(node.directory, "pods/uid-p/volumes/kubernetes.io~configmap/conf/key")
    async with node.kubelet() as pods:
        classes = serve_runtime_classes(node)
        pods.add_api_pod(pod)
        await node.wait_for_status(pod, "Running")
        if missing == "runtime-class":
            classes.clear()
        else:
            monkeypatch.setattr(ClaimManager, "prepare", fail_to_prepare)
        data["key"] = "new"
        pods.add_api_pod(pod)
        await wait_until(lambda: file.read_text() == "new" or "Failed" in str(node.events))
        assert file.read_text() == "new"


async def test_container_restarts_in_its_sandbox_after_the_runtime_class_is_deleted(node):
    pod = node.pod("exit-1", runtimeClassName="sandboxed")
    async with node.kubelet() as pods:
        classes = serve_runtime_classes(node)
        pods.add_api_pod(pod)
        await node.wait_for_status(pod, "Running")
        classes.clear()
        node.inject()
        await wait_until(
            lambda: node.calls.count("StartContainer target") == 2 or "Failed" in str(node.events)
        )
    assert node.calls.count("StartContainer target") == 2


async def test_sandbox_is_not_recreated_after_the_runtime_class_is_deleted(node):
    pod = node.pod(runtimeClassName="sandboxed")
    async with node.kubelet() as pods:
        classes = serve_runtime_classes(node)
        pods.add_api_pod(pod)
        await node.wait_for_status(pod, "Running")
        classes.clear()
        await node.parts.base.host.runtime.stop_pod_sandbox(
            node.parts.base.cache.get("uid-p").sandboxes[0].id
        )
        assert '"sandboxed" not found' in await node.wait_for_event("FailedCreatePodSandBox")
    assert node.calls.count("RunPodSandbox") == 1
