"""What pods get from device plugins, on a real kubelet and containerd."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest

from control_plane.node.kubelet.devices.proto import pod_resources_pb2 as api
from tests.component.kubelet.device_plugin import RESOURCE, VARIABLE, DevicePlugin
from tests.component.kubelet.node_machine import NODE, Node
from tests.component.kubelet.pods import SLEEP, call_pod_resources_api
from tests.support.waiting import eventually


@pytest.fixture(scope="module")
def plugin(node: Node, tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevicePlugin]:
    tools = tmp_path_factory.mktemp("tools")
    (tools / "version").write_text("7\n")
    devices = {f"card{number}": "Healthy" for number in range(3)}
    device_plugin = DevicePlugin(node.folder / "kubelet" / "device-plugins", devices, tools)
    eventually(lambda: Path(node.folder, "kubelet/device-plugins/kubelet.sock").is_socket(), "the socket")
    device_plugin.start()
    yield device_plugin
    device_plugin.stop()
    node.delete_all_pods()


def device_capacity_and_allocatable(node: Node) -> tuple[str | None, str | None]:
    """The node's capacity and allocatable number of cards."""
    status = (node.object(f"/api/v1/nodes/{NODE}") or {})["status"]
    return status["capacity"].get(RESOURCE), status["allocatable"].get(RESOURCE)


def container_with_devices(count: int, **fields: Any) -> dict[str, Any]:
    return {"name": "c", "command": SLEEP, "resources": {"limits": {RESOURCE: str(count)}}, **fields}


def device_health(pod: dict[str, Any]) -> dict[str, str]:
    statuses = pod["status"]["containerStatuses"][0].get("allocatedResourcesStatus") or [{"resources": []}]
    return {device["resourceID"]: device["health"] for device in statuses[0]["resources"]}


def test_container_gets_device_plugin_allocation_and_health_updates(node: Node, plugin: DevicePlugin) -> None:
    eventually(lambda: device_capacity_and_allocatable(node) == ("3", "3"), "the node offers the cards")
    node.create("renderer", {"containers": [container_with_devices(1), {"name": "other", "command": SLEEP}]})
    pod = node.wait_ready("renderer")
    script = f"echo ${VARIABLE}; cat /tools/version; head -c 3 /dev/card2 | wc -c"
    assert node.server.kubectl("exec", "renderer", "-c", "c", "--", "sh", "-c", script).split() == [
        "card2",
        "7",
        "3",
    ]
    assert device_health(pod) == {"card2": "Healthy"}
    assert "allocatedResourcesStatus" not in pod["status"]["containerStatuses"][1]
    assert ("PreStartContainer", ["card2"]) in plugin.calls

    pod_resources = call_pod_resources_api(
        node, "List", api.ListPodResourcesRequest(), api.ListPodResourcesResponse
    ).pod_resources
    [renderer] = [entry for entry in pod_resources if entry.name == "renderer"]
    assert [
        (container.name, [d.device_ids[0] for d in container.devices]) for container in renderer.containers
    ] == [
        ("c", ["card2"]),
        ("other", []),
    ]
    allocatable = call_pod_resources_api(
        node, "GetAllocatableResources", api.AllocatableResourcesRequest(), api.AllocatableResourcesResponse
    )
    assert sorted(device.device_ids[0] for device in allocatable.devices) == ["card0", "card1", "card2"]
    request = api.GetPodResourcesRequest(pod_name="renderer", pod_namespace="default")
    assert call_pod_resources_api(node, "Get", request, api.GetPodResourcesResponse).pod_resources == renderer
    with pytest.raises(grpc.RpcError, match="pod nobody in namespace default not found"):
        request = api.GetPodResourcesRequest(pod_name="nobody", pod_namespace="default")
        call_pod_resources_api(node, "Get", request, api.GetPodResourcesResponse)

    plugin.set_device_health("card2", "Unhealthy")
    node.wait("renderer", lambda pod: device_health(pod) == {"card2": "Unhealthy"}, "its card is ill")
    eventually(lambda: device_capacity_and_allocatable(node) == ("3", "2"), "the node offers one less")
    plugin.set_device_health("card2", "Healthy")
    node.wait("renderer", lambda pod: device_health(pod) == {"card2": "Healthy"}, "its card is well again")


def test_devices_are_exclusive_and_pod_is_rejected_when_none_is_left(
    node: Node, plugin: DevicePlugin
) -> None:
    eventually(lambda: device_capacity_and_allocatable(node) == ("3", "3"), "the node offers the cards")
    node.wait_ready("renderer")
    init = {**container_with_devices(2), "name": "first", "command": ["true"]}
    node.create("pair", {"initContainers": [init], "containers": [container_with_devices(2)]})
    pair = node.wait_ready("pair")
    assert set(device_health(pair)) == {"card0", "card1"}, "of its init container, as all others are taken"
    node.create("late", {"containers": [container_with_devices(1)]})
    rejected = node.wait("late", lambda pod: pod["status"].get("phase") == "Failed", "no card is left")
    assert rejected["status"]["reason"] == "UnexpectedAdmissionError"
    assert f"requested number of devices unavailable for {RESOURCE}" in rejected["status"]["message"]
    node.delete("pair")
    node.wait_until_deleted("pair")
    plugin.error_message = "the card is on fire"
    node.create("unlucky", {"containers": [container_with_devices(1)]})
    unlucky = node.wait("unlucky", lambda pod: pod["status"].get("phase") == "Failed", "it is refused")
    assert unlucky["status"]["reason"] == "UnexpectedAdmissionError"
    assert unlucky["status"]["message"] == (
        "Pod was rejected: Allocate failed due to rpc error: code = Internal desc = the card is on fire, "
        "which is unexpected"
    )
    plugin.error_message = ""
    node.create("lucky", {"containers": [container_with_devices(2)]})
    node.wait_ready("lucky")


def test_runtime_without_cdi_support_is_reported_for_plugin_devices(node: Node, plugin: DevicePlugin) -> None:
    info = (node.object(f"/api/v1/nodes/{NODE}") or {})["status"]["nodeInfo"]
    if not info["containerRuntimeVersion"].startswith("containerd://1.6."):
        pytest.skip("containerd knows CDI devices")
    node.delete("lucky")
    node.wait_until_deleted("lucky")
    plugin.cdi = ["gpu.test/card=card0"]
    node.create("modern", {"containers": [container_with_devices(1)]})
    modern = node.wait(
        "modern", lambda pod: "waiting" in str(pod["status"]) and "CDI" in str(pod["status"]), "told"
    )
    waiting = modern["status"]["containerStatuses"][0]["state"]["waiting"]
    assert waiting["reason"] == "CreateContainerConfigError"
    assert (
        "the CDI device gpu.test/card=card0 is not supported by the container runtime" in waiting["message"]
    )
    plugin.cdi = []


def test_device_allocations_survive_kubelet_and_plugin_restart(node: Node, plugin: DevicePlugin) -> None:
    before = device_health(node.wait_ready("renderer"))
    node.stop()
    node.start()
    eventually(lambda: device_capacity_and_allocatable(node)[1] == "0", "nobody offers cards")
    plugin.stop()
    eventually(lambda: Path(node.folder, "kubelet/device-plugins/kubelet.sock").is_socket(), "the socket")
    plugin.start()
    eventually(lambda: device_capacity_and_allocatable(node) == ("3", "3"), "the plug-in is known again")
    renderer = node.wait("renderer", lambda pod: device_health(pod) == before, "it has the same card")
    assert renderer["status"]["containerStatuses"][0]["restartCount"] == 0
    node.server.kubectl("exec", "renderer", "-c", "c", "--", "kill", "-TERM", "1")
    node.wait(
        "renderer", lambda pod: pod["status"]["containerStatuses"][0]["restartCount"] == 1, "it restarts"
    )
    assert device_health(node.wait_ready("renderer")) == before


@pytest.mark.parametrize(
    ("more", "text"),
    [
        ({"version": "v9"}, 'requested API version "v9" is not supported by kubelet'),
        ({"resource_name": "cards"}, 'the ResourceName "cards" is invalid'),
    ],
)
def test_invalid_device_plugin_registration_is_rejected_with_reason(
    node: Node, plugin: DevicePlugin, more: dict[str, str], text: str
) -> None:
    directory = node.folder / "kubelet" / "device-plugins" / "bad"
    directory.mkdir(exist_ok=True)
    link = directory / "kubelet.sock"
    link.unlink(missing_ok=True)
    link.symlink_to("../kubelet.sock")
    invalid_plugin = DevicePlugin(directory, {}, Path("/"))
    try:
        with pytest.raises(grpc.RpcError, match=text):
            invalid_plugin.start(**more)
    finally:
        invalid_plugin.stop()
