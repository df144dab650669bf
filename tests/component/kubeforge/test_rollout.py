"""Machines are updated in waves, based on the node status from a real API server."""

import contextlib
import threading
from collections.abc import Callable
from concurrent import futures
from pathlib import Path
from typing import Any

import pytest

from control_plane.api.resources import NODES, PODS, SERVICE_ACCOUNTS
from kubeforge import api_session, errors
from kubeforge.consent import Consent
from kubeforge.health import service_health
from kubeforge.inventory import load, model
from kubeforge.rollout import canary, draining, function_gate, probes, rollout
from kubeforge.rollout.waves import Wave
from kubeforge.state import journal
from tests.component.kubeforge.admin_host import AdminHost
from tests.component.kubeforge.admin_host import operator as operator
from tests.component.kubeforge.overload import fail_once
from tests.component.live_apiserver import launch, launcher  # noqa: F401  (fixtures)
from tests.support.waiting import eventually
from tests.unit.kubeforge.inventories import host_group_yaml, write


def unfinished_rollout(state):
    return "".join(map(str, journal.entries(state, journal.ROLLOUT)))


def ignore_progress(machine: str, text: str) -> None:
    """A progress callback that does nothing."""


def test_rollout_stops_with_cause_when_node_stays_not_ready(
    operator: AdminHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rollout, "DEADLINE", 0.5)
    changed = []

    def change(wave: Wave) -> None:
        changed.extend(wave.machines)
        if "w2" in wave.machines:
            operator.set_ready_condition("w2", "False", "container runtime is down")

    waves = [Wave("workers", (name,)) for name in ("w1", "w2", "w3")]
    with pytest.raises(errors.VerifyError, match=r"w2 is not Ready: .*container runtime is down") as raised:
        rollout.run(operator.state, waves, change, ignore_progress, "the upgrade to 2.0")
    assert changed == ["w1", "w2"]
    assert raised.value.hint == (
        "see: kubeforge logs -m w2; the upgrade to 2.0 stopped here (done: w1; untouched: w3)"
    )


def test_next_run_uncordons_nodes_drained_by_failed_run(operator: AdminHost, tmp_path: Path) -> None:
    by_hand = {"spec": {"unschedulable": True}}
    operator.call_api(lambda api: api.patch(NODES, "w2", by_hand))
    with (
        pytest.raises(errors.ConvergeError),
        draining.drain_nodes_during_block(operator.state, ("w1", "w2"), ignore_progress, Consent()),
    ):
        assert operator.closed() == {"w1", "w2"}
        raise errors.ConvergeError("w1 does not come back")
    assert operator.closed() == {"w1", "w2"}
    assert draining.uncordon_drained_nodes(operator.state) == ("w1",)
    assert operator.closed() == {"w2"}
    assert draining.uncordon_drained_nodes(operator.state) == ()


def test_uncordon_waits_for_an_api_server_that_is_still_starting(
    operator: AdminHost,
    launcher: Any,  # noqa: F811
    tmp_path: Path,
) -> None:
    server = launcher.servers[-1]
    with draining.drain_nodes_during_block(operator.state, ("w1",), ignore_progress, Consent()):
        server.stop()
        restarted = launcher(secure_port=server.port, wait=False)
    assert operator.closed() == set()
    restarted.stop()


@pytest.mark.parametrize("outage", ["before the drain", "during the drain"])
def test_drain_waits_for_an_api_server_that_restarts(
    operator: AdminHost,
    launcher: Any,  # noqa: F811
    tmp_path: Path,
    outage: str,
) -> None:
    """A package update can restart the load balancer or the API server just before a drain."""
    server = launcher.servers[-1]

    def restart_once(machine: str = "", text: str = "") -> None:
        if launcher.servers[-1] is server:
            server.stop()
            launcher(secure_port=server.port, wait=False)

    if outage == "before the drain":
        restart_once()
    with draining.drain_nodes_during_block(operator.state, ("w1",), restart_once, Consent()):
        assert operator.closed() == {"w1"}
    assert operator.closed() == set()
    launcher.servers[-1].stop()


def test_uncordon_reports_an_api_server_that_stays_down(
    operator: AdminHost,
    launcher: Any,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(api_session.RETRY_SECONDS, api_session.Patience.LONG, 0.5)
    launcher.servers[-1].stop()
    with pytest.raises(errors.VerifyError, match=r"the API at .* is unavailable") as raised:
        draining.uncordon_drained_nodes(operator.state)
    assert raised.value.hint == "drained nodes stay cordoned until you run the command again"


def test_rollout_reverts_wave_whose_kubelet_stops_reporting_and_skips_rest(
    operator: AdminHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its node is still Ready: the node controller takes most of a minute to notice."""
    monkeypatch.setattr(rollout, "DEADLINE", 0.0)
    changed: list[str] = []
    reverted: list[Wave] = []

    def change(wave: Wave) -> None:
        changed.extend(wave.machines)
        if wave.machines == ("w1",):
            beat = {"type": "Ready", "status": "True", "lastHeartbeatTime": "2030-01-01T00:00:00Z"}
            status = {"status": {"conditions": [beat]}}
            operator.call_api(lambda api: api.patch(NODES, "w1", status, subresource="status"))

    names = ("w1", "w2", "w3")
    waves = [Wave("workers", (name,)) for name in names]
    with pytest.raises(errors.VerifyError, match="w2 is not Ready: its kubelet has not reported") as raised:
        rollout.run(
            operator.state,
            waves,
            change,
            print,
            "the rollout",
            revert=reverted.append,
            restarts_kubelet=names,
        )
    assert (changed, reverted) == (["w1", "w2"], waves[1:2])
    assert "restored on w2" in raised.value.hint and "done: w1; untouched: w3" in raised.value.hint


class Machines:
    """Three workers with the real Node objects of `AdminHost`. The test sets their services' reports."""

    def __init__(self, operator: AdminHost, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.operator = operator
        groups = host_group_yaml("control_plane", "192.0.2.11") + host_group_yaml(
            "workers", "192.0.2.21", "192.0.2.22", "192.0.2.23"
        )
        self.inventory = load.load(write(directory, "", groups))
        self.problems = dict.fromkeys(("w1", "w2", "w3"), "")
        self.slowdown = 1.0
        self.changed: list[str] = []
        self.reverted: list[str] = []
        self.committed: list[str] = []
        self.steps_of_the_cluster: list[str] = []
        monkeypatch.setattr(service_health, "read", self._read_service_report)
        for name in ("DEADLINE", "OBSERVE_SECONDS", "WATCH_KUBELET"):
            monkeypatch.setattr(rollout, name, 0.0)

    def _read_service_report(
        self, _: object, machine: model.Machine, __: object, request: object = None
    ) -> service_health.Report:
        service = service_health.Service(problem=self.problems[machine.name], log="dial: refused")
        return service_health.Report(services={"kube-proxy": service}, slowdown=self.slowdown)

    def roll_out(self, effect: Callable[[str], object], at_once: int = 1, **options: bool) -> None:
        def change(wave: Wave) -> None:
            self.changed += wave.machines
            effect(wave.machines[0])

        rollout.run(
            self.operator.state,
            [Wave("workers", (name,)) for name in self.problems],
            change,
            lambda machine, text: None if machine else self.steps_of_the_cluster.append(text),
            "the rollout",
            revert=lambda wave: self.reverted.extend(wave.machines),
            commit=lambda wave: self.committed.extend(wave.machines),
            at_once=at_once,
            checks=rollout.Checks(
                inventory=self.inventory, changed=dict.fromkeys(self.problems, ("kubelet",)), **options
            ),
        )

    def set_pod_status(self, name: str, namespace: str, status: dict[str, str]) -> None:
        self.operator.call_api(
            lambda api: api.patch(PODS, name, {"status": status}, namespace, subresource="status")
        )

    def create_service_account(self, namespace: str) -> None:
        self.operator.call_api(
            lambda api: api.create(SERVICE_ACCOUNTS, {"metadata": {"name": "default"}}, namespace)
        )


@pytest.fixture
def machines(operator: AdminHost, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machines:
    return Machines(operator, tmp_path, monkeypatch)


@pytest.mark.parametrize("uptime", [0, 86400])
def test_new_heartbeat_is_expected_only_from_a_kubelet_that_has_restarted(machines, monkeypatch, uptime):
    """One that recovered from a crash loop after its change was held back needs no restart in its wave."""
    report = service_health.Report(services={"kubelet": service_health.Service(uptime=uptime)})
    monkeypatch.setattr(service_health, "read", lambda *_, **__: report)
    with contextlib.nullcontext() if uptime else pytest.raises(errors.VerifyError, match="has not reported"):
        rollout.run(
            machines.operator.state,
            [Wave("workers", ("w1",))],
            print,
            ignore_progress,
            "the rollout",
            restarts_kubelet=["w1"],
            checks=rollout.Checks(inventory=machines.inventory),
        )


def test_unhealthy_running_service_stops_rollout_but_not_rollback(
    machines: Machines,
) -> None:
    state = machines.operator.state

    def break_proxy(name: str) -> None:
        machines.problems[name] = "it has not programmed any Services yet"

    with pytest.raises(
        errors.VerifyError, match="kube-proxy on w1 does not work: it has not programmed"
    ) as raised:
        machines.roll_out(break_proxy)
    assert "dial: refused" in raised.value.message
    assert "kubeforge logs -m w1 -u kube-proxy; the previous configuration is restored" in raised.value.hint
    assert (machines.changed, machines.reverted, unfinished_rollout(state)) == (
        ["w1"],
        ["w1"],
        "",
    )

    # w1 is still broken, and a rollout may be what repairs it.
    with pytest.raises(errors.VerifyError, match="kube-proxy on w2"):
        machines.roll_out(break_proxy)
    assert "(done: w1; remaining: w2, w3). Continue it with: kubeforge up" in unfinished_rollout(state)

    machines.roll_out(break_proxy, strict=False)
    assert (machines.reverted, unfinished_rollout(state)) == (["w1", "w2"], "")


def test_wave_is_committed_only_after_it_has_passed_its_checks(machines: Machines) -> None:
    with pytest.raises(errors.VerifyError, match="kube-proxy on w2"):
        machines.roll_out(lambda name: machines.problems.update({name: "broken" if name == "w2" else ""}))
    assert (machines.committed, machines.reverted) == (["w1"], ["w2"])


def test_next_worker_starts_as_soon_as_one_has_passed_but_not_before(operator: AdminHost) -> None:
    steps: list[str] = []

    def change(wave: Wave) -> None:
        (name,) = wave.machines
        steps.append(f"start {name}")
        if awaited := {"w1": "start w3", "w2": "start w1"}.get(name):
            eventually(lambda: awaited in steps)
        steps.append(f"end {name}")

    waves = [Wave("control_plane", ("cp1",)), *(Wave("workers", (name,)) for name in ("w1", "w2", "w3"))]
    rollout.run(operator.state, waves, change, ignore_progress, "the rollout", at_once=2)
    assert steps[:2] == ["start cp1", "end cp1"]
    assert steps.index("end w2") < steps.index("start w3") < steps.index("end w1")


def test_failed_worker_reverts_those_in_progress_and_starts_no_other(operator: AdminHost) -> None:
    changed: list[str] = []
    reverted: list[str] = []

    def change(wave: Wave) -> None:
        changed.extend(wave.machines)
        if wave.machines == ("w2",):
            eventually(lambda: "w1" in changed)
            raise errors.ConvergeError("w2: kubelet exits", hint="it resumes at this step")

    def revert(wave: Wave) -> None:
        reverted.extend(wave.machines)

    waves = [Wave("workers", (name,)) for name in ("w1", "w2", "w3")]
    with pytest.raises(errors.ConvergeError, match="w2: kubelet exits") as raised:
        rollout.run(
            operator.state,
            waves,
            change,
            ignore_progress,
            "the rollout",
            revert=revert,
            restarts_kubelet=["w1"],
            at_once=2,
        )
    assert sorted(changed) == sorted(reverted) == ["w1", "w2"]
    assert raised.value.hint == (
        "the previous configuration is restored on w1, w2; fix the cause and run the command again; "
        "the rollout stopped here (untouched: w3)"
    )


@pytest.mark.parametrize("fails_during", ["w1", "w4"], ids=["at-once", "after-it-has-passed"])
def test_rollout_gets_at_most_two_batches_ahead_of_a_broken_worker(
    operator: AdminHost, monkeypatch: pytest.MonkeyPatch, fails_during: str
) -> None:
    monkeypatch.setattr(rollout, "DEADLINE", 1.0)
    changed: list[str] = []
    reverted: list[Wave] = []
    is_broken = threading.Event()

    def change(wave: Wave) -> None:
        changed.extend(wave.machines)
        if wave.machines == (fails_during,):
            operator.set_ready_condition("w1", "False", "container runtime is down")
            is_broken.set()
        elif wave.machines == ("w3",):
            assert is_broken.wait(60)

    waves = [Wave("workers", (f"w{number}",)) for number in range(1, 10)]
    with pytest.raises(errors.VerifyError, match="w1 is not Ready"):
        rollout.run(
            operator.state, waves, change, ignore_progress, "the rollout", revert=reverted.append, at_once=2
        )
    assert waves[0] in reverted and set(changed) <= {"w1", "w2", "w3", "w4"}


@pytest.mark.parametrize("error", [errors.ConvergeError, errors.VerifyError])
def test_failed_revert_is_reported_with_the_first_error(operator: AdminHost, error: type[Exception]) -> None:
    messages = iter(("kubelet exits", "the disk is full"))

    def fail(_: Wave) -> None:
        raise error(next(messages))

    with pytest.raises(errors.KubeforgeError, match="kubelet exits") as raised:
        rollout.run(operator.state, [Wave("workers", ("w1",))], fail, print, "the rollout", revert=fail)
    assert "did not come back either (the disk is full)" in raised.value.hint


def test_first_worker_to_change_a_unit_overlaps_with_no_other(machines: Machines) -> None:
    with pytest.raises(errors.VerifyError, match="kube-proxy on w1"):
        machines.roll_out(lambda name: machines.problems.update({name: "it is stuck"}), at_once=3)
    assert (machines.changed, machines.reverted) == (["w1"], ["w1"])


def test_node_pressure_on_first_machine_stops_rollout(
    machines: Machines, monkeypatch: pytest.MonkeyPatch
) -> None:
    def set_pressure(kind: str) -> None:
        conditions = [{"type": "Ready", "status": "True"}, {"type": kind, "status": "True"}]
        status = {"status": {"conditions": conditions}}
        machines.operator.call_api(lambda api: api.patch(NODES, "w1", status, subresource="status"))

    set_pressure("PIDPressure")
    machines.roll_out(lambda _: None)
    monkeypatch.setattr(rollout, "WATCH_KUBELET", 60.0)
    timer = threading.Timer(1.0, set_pressure, ["DiskPressure"])
    with pytest.raises(errors.VerifyError, match="w1 now has DiskPressure"):
        machines.roll_out(lambda _: timer.start())
    timer.join()
    assert machines.changed == ["w1", "w2", "w3", "w1"]


def test_rollout_stops_when_restarted_kubelet_kills_running_pod(machines: Machines) -> None:
    statuses = {
        "w1": {"reason": "Evicted", "message": "Pod ephemeral local storage usage exceeds the total limit"},
        "w2": {"reason": "OutOfpods", "message": "Pod was rejected"},
    }
    machines.create_service_account("default")
    for node in statuses:
        pod = {
            "metadata": {"name": node},
            "spec": {"nodeName": node, "containers": [{"name": "c", "image": "i"}]},
        }
        machines.operator.call_api(lambda api, pod=pod: api.create(PODS, pod, "default"))
        machines.set_pod_status(node, "default", {"phase": "Running"})
    with pytest.raises(errors.VerifyError, match="w2 has stopped the pod default/w2: OutOfpods"):
        machines.roll_out(
            lambda node: machines.set_pod_status(node, "default", {"phase": "Failed", **statuses[node]})
        )


@pytest.mark.parametrize("resource", ["namespaces", "services", "pods"])
def test_temporary_api_error_turns_no_check_off(machines, monkeypatch, resource):
    failed, probed = fail_once(monkeypatch, "POST", resource), []
    monkeypatch.setattr(probes, "DEADLINE", 0.0)
    monkeypatch.setattr(
        service_health, "read_service_reports", lambda *values: probed.append(values[3].probe)
    )
    gate = function_gate.FunctionGate(
        machines.inventory, machines.operator.state, "w1", {"kubelet"}, ignore_progress, 1.0
    )
    gate.record({"w1"})
    assert failed and probed[0].node_port


def test_check_that_cannot_run_before_a_change_is_named(machines):
    """Without a service account, the API server rejects the canary pod."""
    machines.roll_out(lambda _: None, runs_canary=True)
    assert any(text.startswith("not testing new pods on w1: ") for text in machines.steps_of_the_cluster)


@pytest.mark.parametrize("overloaded", ["nothing", "pods"])
def test_rollout_stops_when_node_cannot_run_test_pod(machines, monkeypatch, overloaded):
    machines.create_service_account(canary.NAMESPACE)
    fail_once(monkeypatch, "POST", overloaded)

    def pods() -> list[Any]:
        return machines.operator.call_api(lambda api: api.list(PODS, canary.NAMESPACE)).items

    def kubelet() -> None:
        for status in ({"phase": "Succeeded"}, {"phase": "Failed", "reason": "SysctlForbidden"}):
            (pod,) = eventually(lambda: [pod for pod in pods() if pod["status"]["phase"] == "Pending"])
            machines.set_pod_status(pod["metadata"]["name"], canary.NAMESPACE, status)

    thread = threading.Thread(target=kubelet)
    thread.start()
    with pytest.raises(errors.VerifyError, match=r"a test pod no longer works on w1: .*SysctlForbidden"):
        machines.roll_out(lambda _: None, runs_canary=True)
    thread.join()
    assert (machines.changed, pods()) == (["w1"], [])


def test_rollout_waits_longer_for_services_and_test_pod_of_slow_machine(
    machines: Machines, monkeypatch: pytest.MonkeyPatch
) -> None:
    machines.slowdown = 1e6
    machines.create_service_account(canary.NAMESPACE)
    monkeypatch.setattr(canary, "DEADLINE", 1e-4)
    monkeypatch.setattr(rollout, "DEADLINE", 1e-4)
    monkeypatch.setattr(rollout, "POLL", 1e-7)

    def pending_pods() -> list[Any]:
        pods = machines.operator.call_api(lambda api: api.list(PODS, canary.NAMESPACE)).items
        return [pod for pod in pods if pod["status"]["phase"] == "Pending"]

    def kubelet() -> None:
        for moment in ("before", "after"):
            (pod,) = eventually(pending_pods, f"the test pod {moment} the change")
            machines.set_pod_status(pod["metadata"]["name"], canary.NAMESPACE, {"phase": "Succeeded"})

    def restart_proxy(name: str) -> None:
        if name == "w1":
            machines.problems[name] = "it has not programmed any Services yet"
            threading.Timer(0.5, machines.problems.update, [{name: ""}]).start()

    with futures.ThreadPoolExecutor() as pool:
        pods_finished = pool.submit(kubelet)
        machines.roll_out(restart_proxy, runs_canary=True)
        pods_finished.result()
    assert (machines.changed, machines.reverted) == (["w1", "w2", "w3"], [])
