"""Probe thresholds, order and lifecycle."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet.cri.state import ContainerStatus, PodRuntimeStatus, State
from control_plane.node.kubelet.probes import manager, pauses
from control_plane.node.kubelet.runtime import probe_and_hook_actions
from tests.support import builders


class Actions:
    """The results of probe commands, by their first word."""

    def __init__(self, **results: bool) -> None:
        self.results = results
        self.executed: list[str] = []

    async def execute(self, container_id: str, command: list[str], timeout: float) -> str:
        self.executed.append(command[0])
        if not self.results[command[0]]:
            raise probe_and_hook_actions.ActionFailed("no")
        return ""


def pod(**probes: dict[str, Any]) -> dict[str, Any]:
    fields = {
        f"{kind}Probe": {"exec": {"command": [kind]}, "periodSeconds": 5, **fields}
        for kind, fields in probes.items()
    }
    return builders.pod("p", "n", "u", containers=[{"name": "a", **fields}])


def running_pod_status(clock: FakeClock) -> PodRuntimeStatus:
    started = int(clock.now().timestamp() * 1e9)
    status = ContainerStatus(id="id-a", name="a", sandbox_id="s", state=State.RUNNING, started_at=started)
    return PodRuntimeStatus(uid="u", containers=(status,))


@pytest.mark.parametrize(
    ("results", "counts"),
    [
        ([True], [True]),
        ([False, False, False], [False, False, True]),
        ([False, False, True, False], [False, False, True, False]),
    ],
)
def test_probe_result_takes_effect_at_threshold(results: list[bool], counts: list[bool]) -> None:
    tally, outcomes = manager.ConsecutiveResults(), []
    for result in results:
        tally, now = tally.add(result, {})
        outcomes.append(now)
    assert outcomes == counts


async def test_liveness_and_readiness_wait_for_the_startup_probe() -> None:
    clock, actions = FakeClock(), Actions(startup=False, liveness=True, readiness=True)
    pod_object = pod(startup={}, liveness={}, readiness={"initialDelaySeconds": 0})
    async with asyncio.TaskGroup() as group:
        notifications: list[str] = []
        probes = manager.ProbeManager(actions, clock, group, lambda *_: None, notifications.append)  # type: ignore[arg-type]
        probes.reconcile(pod_object, running_pod_status(clock))
        await clock.advance(5)
        assert set(actions.executed) == {"startup"}
        actions.results["startup"] = True
        await clock.advance(5)
        assert (probes.startup_results, notifications) == ({"id-a": True}, ["u"])
        probes.reconcile(pod_object, running_pod_status(clock))
        await clock.advance(1)
        assert {"liveness", "readiness"} <= set(actions.executed)
        assert probes.readiness_results == {"id-a": True}
        probes.forget("u")
    assert probes.readiness_results == {}


async def test_liveness_probe_fails_after_three_consecutive_failures() -> None:
    clock, actions = FakeClock(), Actions(liveness=False)
    events: list[str] = []
    async with asyncio.TaskGroup() as group:
        probes = manager.ProbeManager(
            actions,  # type: ignore[arg-type]
            clock,
            group,
            lambda _, kind, reason, message, field: events.append(f"{kind} {reason} {message} {field}"),
            lambda _: None,
        )
        probes.reconcile(pod(liveness={"initialDelaySeconds": 2}), running_pod_status(clock))
        await clock.advance(1)
        assert actions.executed == []
        await clock.advance(6)
        assert probes.liveness_results == {}
        await clock.advance(5)
        assert probes.liveness_results == {"id-a": False}
        probes.forget("u")
    assert events == ["Warning Unhealthy Liveness probe failed: no spec.containers{a}"] * 3


async def test_exec_probe_expands_env_and_reports_warnings_and_errors() -> None:
    """A warning is a success, and a runtime error is retried twice and then has no result."""
    clock, events, commands = FakeClock(), [], []
    outcomes = iter(
        [probe_and_hook_actions.ActionWarned("odd"), *[probe_and_hook_actions.ActionErrored("gone")] * 3]
    )

    class Runner:
        async def execute(self, container_id: str, command: list[str], timeout: float) -> str:
            commands.append(command)
            raise next(outcomes)

    pod_object = pod(readiness={"exec": {"command": ["ask", "$(PORT)$(KEY)", "$(NONE)"]}})
    secret = {"secretKeyRef": {"name": "s", "key": "k"}}
    env = [{"name": "PORT", "value": "80"}, {"name": "KEY", "valueFrom": secret}]
    pod_object["spec"]["containers"][0]["env"] = env
    async with asyncio.TaskGroup() as group:
        probes = manager.ProbeManager(
            Runner(),  # type: ignore[arg-type]
            clock,
            group,
            lambda _, kind, reason, message, field: events.append(f"{kind} {reason} {message}"),
            lambda _: None,
        )
        probes.reconcile(pod_object, running_pod_status(clock))
        await clock.advance(6)
        assert probes.readiness_results == {"id-a": True}
        probes.forget("u")
    assert commands == [["ask", "80", "$(NONE)"]] * 4
    assert events == [
        "Warning ProbeWarning Readiness probe warning: odd",
        "Warning Unhealthy Readiness probe errored and resulted in unknown state: gone",
    ]


async def test_probes_stop_when_container_exits() -> None:
    clock, actions = FakeClock(), Actions(readiness=True)
    async with asyncio.TaskGroup() as group:
        probes = manager.ProbeManager(actions, clock, group, lambda *_: None, lambda _: None)  # type: ignore[arg-type]
        probes.reconcile(pod(readiness={}), running_pod_status(clock))
        await clock.advance(0)
        probes.reconcile(pod(readiness={}), PodRuntimeStatus(uid="u"))
        await clock.advance(60)
    assert len(actions.executed) == 1


async def test_probe_state_is_restored_from_status_after_kubelet_restart() -> None:
    clock, actions = FakeClock(), Actions(startup=False, readiness=False)
    container_status = {
        "name": "a",
        "containerID": "containerd://id-a",
        "state": {"running": {}},
        "started": True,
        "ready": True,
    }
    pod_object = pod(startup={}, readiness={"failureThreshold": 2})
    async with asyncio.TaskGroup() as group:
        probes = manager.ProbeManager(actions, clock, group, lambda *_: None, lambda _: None)  # type: ignore[arg-type]
        probes.restore_results("u", {"containerStatuses": [container_status]})
        probes.reconcile(pod_object, running_pod_status(clock))
        await clock.advance(1)
        assert (probes.startup_results, probes.readiness_results, actions.executed) == (
            {"id-a": True},
            {"id-a": True},
            ["readiness"],
        )
        await clock.advance(5)
        assert probes.readiness_results == {"id-a": False}
        probes.forget("u")
    assert probes.startup_results == {}


async def test_probe_period_includes_probe_duration() -> None:
    clock, starts = FakeClock(), []

    class SlowRunner:
        async def execute(self, *_: object) -> None:
            starts.append(clock.monotonic())
            await clock.sleep(3)

    async with asyncio.TaskGroup() as group:
        probes = manager.ProbeManager(SlowRunner(), clock, group, lambda *_: None, lambda _: None)  # type: ignore[arg-type]
        probes.reconcile(pod(readiness={}), running_pod_status(clock))
        await clock.advance(11)
        probes.forget("u")
    assert [start - starts[0] for start in starts] == [0, 5, 10]


@pytest.mark.parametrize(
    ("port", "ips", "cause"), [("none", ("127.0.0.1",), 'port "none" not found'), (1, (), "no IP")]
)
async def test_probe_with_unresolvable_address_or_port_does_not_fail_liveness(port, ips, cause) -> None:
    clock, events = FakeClock(), []
    pod_object = pod(liveness={"exec": None, "tcpSocket": {"port": port}, "failureThreshold": 1})
    pod_object["spec"]["hostNetwork"] = True
    actions = probe_and_hook_actions.ActionRunner(None, clock)  # type: ignore[arg-type]
    async with asyncio.TaskGroup() as group:
        probes = manager.ProbeManager(
            actions, clock, group, lambda *event: events.append(event[3]), print, ips
        )
        probes.reconcile(pod_object, running_pod_status(clock))
        await clock.advance(6)
        assert probes.liveness_results == {}
        probes.forget("u")
    assert cause in events[0]


async def test_readiness_is_not_restored_for_a_pod_that_was_marked_as_not_ready() -> None:
    reported = {
        "conditions": [{"type": "Ready", "status": "False"}],
        "containerStatuses": [
            {"containerID": "c://a", "state": {"running": {}}, "started": True, "ready": True}
        ],
    }
    probes = manager.ProbeManager(Actions(), FakeClock(), None, print, print)  # type: ignore[arg-type]
    probes.restore_results("u", reported)
    assert (probes.startup_results, probes.readiness_results) == ({"a": True}, {})


@pytest.mark.parametrize(("kind", "seconds"), [("liveness", 5), ("startup", 5), ("readiness", 1)])
async def test_first_probe_is_not_run_at_container_start(kind: str, seconds: int) -> None:
    clock, actions = FakeClock(), Actions(**{kind: False})
    async with asyncio.TaskGroup() as group:
        probes = manager.ProbeManager(actions, clock, group, lambda *_: None, lambda _: None)  # type: ignore[arg-type]
        probes.reconcile(pod(**{kind: {"failureThreshold": 1}}), running_pod_status(clock))
        await clock.advance(0.5)
        actions.results[kind] = True
        await clock.advance(seconds - 0.5)
        results = dict(getattr(probes, f"{kind}_results"))
        probes.forget("u")
    assert results == {"id-a": True}


async def test_probes_that_fail_during_a_pause_for_a_volume_copy_do_not_count(tmp_path: Path) -> None:
    clock, actions, events = FakeClock(), Actions(liveness=True, readiness=True), []
    (directory := tmp_path / "pods/u").mkdir(parents=True)
    async with asyncio.TaskGroup() as group:
        probes = manager.ProbeManager(
            actions,  # type: ignore[arg-type]
            clock,
            group,
            lambda *event: events.append(event),
            lambda _: None,
            root_dir=str(tmp_path),
        )
        strict = {"failureThreshold": 1}
        probes.reconcile(pod(liveness=strict, readiness=strict), running_pod_status(clock))
        await clock.advance(6)
        pauses.announce(str(directory), clock.now().timestamp() + 15)
        actions.results = {"liveness": False, "readiness": False}
        for _ in range(15):
            await clock.advance(1)
        during = (dict(probes.liveness_results), dict(probes.readiness_results), list(events))
        for _ in range(10):  # The copier was killed, so it never announces the end.
            await clock.advance(1)
        after = (dict(probes.liveness_results), dict(probes.readiness_results))
        probes.forget("u")
    assert during == ({"id-a": True}, {"id-a": True}, [])
    assert after == ({"id-a": False}, {"id-a": False})
