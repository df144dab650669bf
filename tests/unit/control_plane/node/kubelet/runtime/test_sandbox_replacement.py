"""A pod has one sandbox at a time, and its address belongs to the node."""

from typing import Any

import pytest

from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet.assembly.base import Base
from control_plane.node.kubelet.cri import state
from control_plane.node.kubelet.runtime import cni_cache
from control_plane.node.network import cni_configuration
from tests.unit.control_plane.node.kubelet.scripted_node import fail, wait_until


async def test_no_sandbox_is_created_until_the_dead_one_has_been_stopped(node):
    pod, attempts = node.pod("sandbox-dead"), []

    async def fail_to_stop() -> None:
        attempts.append(node.calls.count("RunPodSandbox"))
        await fail()

    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await node.wait_for_status(pod, "Running")
        node.before["StopPodSandbox"] = fail_to_stop
        node.inject()
        await wait_until(lambda: len(attempts) >= 2)
        assert set(attempts) == {1} and "FailedKillPod" in dict(node.events)
        node.before.clear()
        await wait_until(lambda: node.calls.count("RunPodSandbox") == 2)


@pytest.mark.parametrize(
    ("network", "is_replaced"), [(cni_configuration.NETWORK_NAME, True), ("calico", False)]
)
async def test_sandbox_outside_a_new_pod_cidr_is_replaced_only_on_our_network(
    node, monkeypatch, network, is_replaced
):
    node_object: Any = {"metadata": {"name": "n"}, "spec": {"podCIDRs": ["10.244.0.0/24"]}}
    monkeypatch.setattr(Base, "cached_node", lambda _: node_object)
    monkeypatch.setattr(cni_cache, "DIRECTORY", str(node.directory))
    pod = node.pod("exit-1")
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await node.wait_for_status(pod, "Running")
        (sandbox,) = node.parts.base.cache.get("uid-p").sandboxes
        (node.directory / f"{network}-{sandbox.id}-eth0").write_text("{}")
        node_object["spec"]["podCIDRs"] = ["10.244.7.0/24"]
        node.inject()
        await wait_until(lambda: node.calls.count("StartContainer target") == 2)
    assert node.calls.count("RunPodSandbox") == (2 if is_replaced else 1)


async def test_sandboxes_are_replaced_slowly_while_the_network_still_uses_the_old_cidr(tmp_path, monkeypatch):
    from control_plane.node.kubelet.pods.address_check import AddressCheck

    def running_in(sandbox_id: str) -> state.PodRuntimeStatus:
        (tmp_path / f"{cni_configuration.NETWORK_NAME}-{sandbox_id}-eth0").touch()
        return state.PodRuntimeStatus(
            uid="u", sandboxes=(state.SandboxStatus(id=sandbox_id, ready=True, ips=("10.0.0.2",)),)
        )

    monkeypatch.setattr(cni_cache, "DIRECTORY", str(tmp_path))
    clock = FakeClock()
    check = AddressCheck(clock, lambda: ["10.0.1.0/24", "fd00::/64"])
    assert not check.usable_state(running_in("first")).ips
    assert check.usable_state(running_in("second")).ips
    await clock.advance(check.take_retry_seconds())
    assert not check.usable_state(running_in("second")).ips
