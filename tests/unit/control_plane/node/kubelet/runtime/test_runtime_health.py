"""The kubelet's view of its runtime stays up to date."""

from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet.cri.client import RuntimeCallError
from control_plane.node.kubelet.runtime.health import RuntimeHealth
from tests.support.fake_runtime import FakeRuntime


async def test_runtime_version_change_between_checks_is_detected() -> None:
    runtime = FakeRuntime()
    health = RuntimeHealth(runtime, "containerd://1.7.0", FakeClock(), lambda: None)
    await health.check()
    assert not await health.check()
    runtime.runtime_version = "2.4.3"
    assert await health.check()
    assert (health.runtime_version, health.problems) == ("containerd://2.4.3", [])


async def test_pod_cidrs_are_sent_once_assigned_and_until_the_runtime_accepts_them() -> None:
    updates: list[str] = []

    class FailsOnce(FakeRuntime):
        async def update_pod_cidr(self, cidrs: str) -> None:
            updates.append(cidrs)
            if len(updates) == 1:
                raise RuntimeCallError("UpdateRuntimeConfig", "UNKNOWN", "failed to parse the template")

    node: dict = {"spec": {}}
    health = RuntimeHealth(FailsOnce(), "containerd://1.7.0", FakeClock(), lambda: None, lambda: node)
    await health.check()
    assert updates == []
    node["spec"]["podCIDRs"] = ["10.244.1.0/24", "fd00:1::/64"]
    for _ in range(3):
        await health.check()
        assert health.problems == []
    assert updates == ["10.244.1.0/24,fd00:1::/64"] * 2


async def test_failed_runtime_status_calls_are_tolerated_for_30_seconds() -> None:

    runtime, clock = FakeRuntime(), FakeClock()
    health = RuntimeHealth(runtime, "containerd://1.7.0", clock, lambda: None)
    assert await health.check()
    runtime.errors["status"] = RuntimeCallError("Status", "UNAVAILABLE", "connection refused")
    await clock.advance(29)
    assert not await health.check()
    assert health.problems == []
    await clock.advance(1)
    assert health.problems == ["container runtime is down"]
    assert await health.check()
    runtime.errors.clear()
    assert await health.check()
    assert health.problems == []
