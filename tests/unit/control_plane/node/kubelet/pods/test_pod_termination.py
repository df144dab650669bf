"""What stops a pod, in which order its containers stop, and what they leave behind."""

import asyncio

from control_plane.lib.grpc.status import Code, RpcError
from tests.parity.kubelet.scenarios import container
from tests.unit.control_plane.node.kubelet.scripted_node import wait_until


async def test_pod_that_another_component_has_failed_is_stopped(node):
    pod, outcome = node.pod(), {"phase": "Failed", "message": "out of service"}
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        status = await node.wait_for_status(pod, "Running")
        pods.add_api_pod({**pod, "status": status | outcome})
        await wait_until(lambda: node.parts.base.workers.are_pods_released(["uid-p"]))
        assert outcome.items() <= node.status(pod).items()
    assert node.calls[-2:] == ["StopContainer target", "StopPodSandbox"]


async def test_sidecar_does_not_wait_for_a_debug_container_to_stop(node, monkeypatch):
    pod = node.pod(
        initContainers=[container("sidecar", restartPolicy="Always")],
        ephemeralContainers=[container("debug")],
        terminationGracePeriodSeconds=3600,
    )
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await node.wait_for_status(pod, "Running")
        runtime, debug_id = node.parts.base.host.runtime, node.parts.base.cache.get("uid-p").find("debug").id
        stop = runtime.stop_container

        async def ignore_sigterm(container_id, grace):
            await (asyncio.Event().wait() if container_id == debug_id else stop(container_id, grace))

        monkeypatch.setattr(runtime, "stop_container", ignore_sigterm)
        pods.on_delete(pod)
        await wait_until(lambda: "StopContainer sidecar" in node.calls)
    assert node.calls[-2:] == ["StopContainer target", "StopContainer sidecar"]


async def test_log_symlink_of_a_pod_with_a_long_name_is_truncated_and_removed(node):
    pod = node.pod(name="p" * 200)
    pod["metadata"]["uid"] = "u"
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await node.wait_for_status(pod, "Running")
        assert [len(link.name) for link in node.directory.glob("links/*.log")] == [255]
        (running,) = node.parts.base.cache.get("u").containers
        await pods._pod_services.runtime_manager._container_runner.remove(running, keep_log=True)
        assert not [link for link in node.directory.glob("links/*") if link.readlink().name == "0.log"]


async def test_pod_whose_log_directory_cannot_be_created_gets_an_event(node):
    async with node.kubelet() as pods:
        pods.add_api_pod(node.pod(name="p" * 250))
        assert (await node.wait_for_event("FailedCreatePodSandBox")).endswith(": file name too long")


async def test_event_about_a_failed_start_names_the_container_instead_of_its_id(node):
    async def fail_with_id():
        raise RpcError(Code.UNKNOWN, f"cannot start {next(iter(node.runtime._containers))}")

    node.before["StartContainer"] = fail_with_id
    async with node.kubelet() as pods:
        pods.add_api_pod(node.pod())
        assert await node.wait_for_event("Failed") == "Error: cannot start target"
