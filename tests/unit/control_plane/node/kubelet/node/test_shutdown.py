"""Pod termination during graceful node shutdown, and the requests to systemd-logind."""

import asyncio
from collections.abc import AsyncIterator, Collection
from pathlib import Path
from typing import Any

import pytest
from prometheus_client import REGISTRY

from control_plane.api import meta
from control_plane.component_base import kubelet_configuration
from control_plane.lib.clock import Clock, FakeClock, RealClock
from control_plane.node.kubelet import metrics, shutdown
from control_plane.node.kubelet.node import dbus, logind
from tests.support.login_manager import FakeLogind
from tests.unit.control_plane.node.kubelet.scripted_node import wait_until

CRITICAL = 2_000_000_000


def pod(name: str, priority: int | None = None, grace: int | None = 30) -> meta.Object:
    spec = {"priority": priority, "terminationGracePeriodSeconds": grace}
    return {"metadata": {"name": name, "uid": name}, "spec": {k: v for k, v in spec.items() if v is not None}}


def grace_periods(**settings: Any) -> tuple[tuple[int, int], ...]:
    parsed = shutdown.shutdown_periods(kubelet_configuration.read(settings))
    return tuple((period.priority, period.shutdown_grace_period_seconds) for period in parsed)


def priority_periods(*pairs: tuple[int, int]) -> list[dict[str, int]]:
    return [{"priority": priority, "shutdownGracePeriodSeconds": seconds} for priority, seconds in pairs]


def test_critical_pods_get_last_part_of_shutdown_grace_period() -> None:
    assert grace_periods(shutdownGracePeriod="30s", shutdownGracePeriodCriticalPods="10s") == (
        (0, 20),
        (CRITICAL, 10),
    )
    assert grace_periods() == ()
    configured = priority_periods((1000, 20), (0, 10))
    assert grace_periods(shutdownGracePeriodByPodPriority=configured) == ((0, 10), (1000, 20))


@pytest.mark.parametrize(
    ("given", "problem"),
    [
        ({"shutdownGracePeriodCriticalPods": "10s"}, "must be <= shutdownGracePeriod"),
        ({"shutdownGracePeriod": "100ms"}, "either zero or otherwise >= 1 sec"),
        (
            {"shutdownGracePeriod": "10s", "shutdownGracePeriodByPodPriority": priority_periods((0, 10))},
            "Cannot specify both",
        ),
    ],
)
def test_invalid_shutdown_grace_periods_are_rejected(given: dict[str, Any], problem: str) -> None:
    with pytest.raises(ValueError, match=problem):
        kubelet_configuration.read(given)


def test_shutdown_groups_pods_by_priority_threshold() -> None:
    configured = [kubelet_configuration.ShutdownPeriod(*pair) for pair in ((10, 1), (100, 2), (1000, 3))]
    pods = [pod("none"), pod("below", 9), pod("edge", 100), pod("between", 999), pod("above", CRITICAL)]
    grouped = [
        (seconds, [meta.uid_of(member) for member in members])
        for seconds, members in shutdown.group_pods_by_priority(configured, pods)
    ]
    assert grouped == [(1, ["none", "below"]), (2, ["edge", "between"]), (3, ["above"])]


class Machine:
    """A fake logind that emits the events it is given, and its machine's pods."""

    def __init__(self, *pods: meta.Object) -> None:
        self.pods, self.remaining_uids = pods, {meta.uid_of(item) for item in pods}
        self.events: asyncio.Queue[bool] = asyncio.Queue()
        self.actions: list[Any] = []

    def __call__(self, _: Clock) -> Any:
        return self

    async def open(self) -> None:
        self.actions.append("open")

    async def allow(self, seconds: float) -> None:
        self.actions.append(f"allow {seconds:.0f}")

    async def acquire_inhibitor(self) -> None:
        self.actions.append("hold")

    def release_inhibitor(self) -> None:
        self.actions.append("let go")

    async def shutdown_events(self) -> AsyncIterator[bool]:
        while True:
            yield await self.events.get()

    def close(self) -> None:
        self.actions.append("close")

    def end(self, uid: str, reason: tuple[str, str], seconds: int) -> None:
        assert reason == ("Terminated", "Pod was terminated in response to imminent node shutdown.")
        self.actions.append((uid, seconds))

    def are_pods_gone(self, uids: Collection[str]) -> bool:
        return not self.remaining_uids & set(uids)


async def test_graceful_shutdown_terminates_pods_in_priority_order() -> None:
    machine = Machine(pod("dns", CRITICAL), pod("web"), pod("quick", grace=5), pod("plain", grace=None))
    clock = FakeClock()
    config = kubelet_configuration.read(
        {"shutdownGracePeriod": "30s", "shutdownGracePeriodCriticalPods": "10s"}
    )
    changes: list[list[str]] = []
    events: list[str] = []
    manager = shutdown.Shutdown(
        shutdown.shutdown_periods(config),
        clock,
        active=lambda: machine.pods,
        end=machine.end,
        gone=machine.are_pods_gone,
        changed=lambda: changes.append(manager.not_ready_reasons),
        record=lambda kind, reason, message: events.append(f"{kind} {reason} {message}"),
        connect=machine,
    )
    task = asyncio.create_task(manager.run())
    try:
        await clock.settle()
        assert machine.actions == ["open", "allow 30", "hold"]
        assert (manager.is_shutting_down, manager.not_ready_reasons) == (False, [])

        machine.actions.clear()
        machine.events.put_nowait(True)
        await clock.settle()
        assert machine.actions == [("web", 20), ("quick", 5), ("plain", 20)]
        assert changes == [["node is shutting down"]]
        assert events == ["Normal NodeShutdown Shutdown manager detected shutdown event"]

        machine.remaining_uids = {"dns"}
        await clock.advance(1)
        assert machine.actions[3:] == [("dns", 10)]
        await clock.advance(9)
        assert machine.actions[4:] == []
        # This one does not end in its time: the machine goes down all the same.
        await clock.advance(2)
        assert machine.actions[4:] == ["let go"]

        machine.events.put_nowait(False)
        await clock.settle()
        assert (machine.actions[5:], changes[1:], manager.is_shutting_down) == (["hold"], [[]], False)
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


async def test_logind_inhibitor_lock_delays_shutdown_until_closed(tmp_path: Path) -> None:
    drop_in = tmp_path / "kubelet.conf"
    with FakeLogind(str(tmp_path / "bus"), longest=30) as bus:
        async with asyncio.timeout(10):
            client = logind.Logind(RealClock(), bus=str(tmp_path / "bus"), drop_in=str(drop_in))
            await client.open()
            await client.allow(30)
            await client.acquire_inhibitor()
            assert bus.is_inhibited
            bus.signal_shutdown(True)
            # What comes while an answer is awaited is not lost.
            assert await client.max_inhibit_delay() == 30
            assert await anext(client.shutdown_events()) is True
            client.release_inhibitor()
            assert not bus.is_inhibited
            client.close()
    assert bus.calls == ["Hello", "AddMatch", "Get", "Inhibit", "Get"]
    assert not drop_in.exists()


async def test_missing_system_bus_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DBUS_SYSTEM_BUS_ADDRESS", f"unix:path={tmp_path}/none,guid=1")
    client = logind.Logind(RealClock())
    with pytest.raises(dbus.DBusError, match=f"{tmp_path}/none: No such file"):
        await client.open()
    client.close()
    client = logind.Logind(RealClock())
    monkeypatch.setenv("DBUS_SYSTEM_BUS_ADDRESS", "tcp:host=192.0.2.1")
    with pytest.raises(dbus.DBusError, match="DBUS_SYSTEM_BUS_ADDRESS"):
        await client.open()
    client.close()


async def test_shorter_logind_inhibit_delay_is_reported_and_used(monkeypatch: pytest.MonkeyPatch) -> None:
    machine, clock, events = Machine(pod("web", grace=100)), FakeClock(), []

    async def allow(_: float) -> float:
        return 30.0

    monkeypatch.setattr(machine, "allow", allow)
    manager = shutdown.Shutdown(
        shutdown.shutdown_periods(kubelet_configuration.read({"shutdownGracePeriod": "60s"})),
        clock,
        active=lambda: machine.pods,
        end=machine.end,
        gone=machine.are_pods_gone,
        changed=lambda: None,
        record=lambda *event: events.append(" ".join(event)),
        connect=machine,
    )
    task = asyncio.create_task(manager.run())
    machine.events.put_nowait(True)
    await clock.settle()
    assert machine.actions == ["open", "hold", ("web", 30)]
    assert "Warning KubeletSetupFailed systemd-logind delays a shutdown for only 30s" in events[0]
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)


def test_logind_drop_in_sorts_after_that_of_unattended_upgrades() -> None:
    assert Path(logind._DROP_IN).name > "unattended-upgrades-logind-maxdelay.conf"


async def test_times_of_the_last_shutdown_are_reported_after_the_reboot(tmp_path) -> None:
    clock, reported = FakeClock(), []
    for shuts_down in (True, False):
        machine = Machine()
        manager = shutdown.Shutdown(
            [kubelet_configuration.ShutdownPeriod(0, 10)],
            clock,
            active=tuple,
            end=machine.end,
            gone=machine.are_pods_gone,
            changed=lambda: None,
            record=lambda *_: None,
            connect=machine,
            state_file=str(tmp_path / "state"),
        )
        for gauge in metrics.SHUTDOWN_TIMES.values():
            gauge.set(0)
        if shuts_down:
            machine.events.put_nowait(True)
        task = asyncio.create_task(manager.run())
        await clock.settle()
        task.cancel()
        reported += [
            REGISTRY.get_sample_value(f"kubelet_graceful_shutdown_{edge}_time_seconds")
            for edge in ("start", "end")
        ]
    assert reported == [int(clock.now().timestamp())] * 4


@pytest.mark.parametrize(
    ("fault", "was_evicted", "phase", "reason"),
    [
        ("exit-0", False, "Succeeded", None),
        ("exit-1", False, "Failed", "Terminated"),
        ("exit-0", True, "Failed", "Evicted"),
    ],
)
async def test_pod_succeeds_if_its_containers_exit_cleanly(node, fault, was_evicted, phase, reason) -> None:
    stopped_pod = node.pod(fault)

    async def exit_on_signal() -> None:
        node.inject()

    async with node.kubelet() as pods:
        pods.add_api_pod(stopped_pod)
        await node.wait_for_status(stopped_pod, "Running")
        node.before["StopContainer"] = exit_on_signal
        workers = node.parts.base.workers
        if was_evicted:
            workers.evict("uid-p", "The node was low on memory.", 30, True)
        workers.terminate_for_shutdown("uid-p", ("Terminated", "The node shuts down."), 30)
        await wait_until(lambda: workers.are_pods_released(["uid-p"]))
        status = node.status(stopped_pod)
    assert (status["phase"], status.get("reason")) == (phase, reason)
    assert "DisruptionTarget" in {condition["type"] for condition in status["conditions"]}
