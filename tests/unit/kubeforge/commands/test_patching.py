"""What `reboot` and `up --packages` plan, and what they refuse."""

import subprocess

import pytest
import typer

from kubeforge import errors, progress, waiting
from kubeforge.cli import main
from kubeforge.commands import decision, observation, reboot
from kubeforge.commands.steps import os_updates
from kubeforge.consent import NO_CONSENT
from kubeforge.converge.selection import Scope
from kubeforge.health import service_health
from kubeforge.inventory import load
from kubeforge.rollout import boots, reboots, redundancy
from kubeforge.rollout.machine_updates import Report, Versions
from kubeforge.ssh import client as ssh
from kubeforge.ssh import shell
from kubeforge.state import journal
from kubeforge.status import waiting_updates
from tests.support.virtual_time import VirtualClock
from tests.unit.kubeforge.inventories import host_group_yaml, write

UNITS = ("etcd", "kube-apiserver", "haproxy", "keepalived")


@pytest.fixture
def inventory(tmp_path):
    groups = host_group_yaml("control_plane", "192.0.2.11", "192.0.2.12", "192.0.2.13")
    return load.load(
        write(tmp_path, "api: {vip: 192.0.2.10}", groups + host_group_yaml("workers", "192.0.2.21"))
    )


def plan_reboot(inventory, names, *, failed=None, named=(), **observed):
    working = {
        item.name: set(UNITS) - set((failed or {}).get(item.name, ())) for item in inventory.control_plane
    }
    request = reboot.Request(command="kubeforge reboot", selected=frozenset(names), named=named)
    seen = reboot.Observed(request=request, reasons=dict.fromkeys(names, ""), working=working, **observed)
    return reboot.Reboot().plan(inventory, seen)


@pytest.mark.parametrize(
    ("name", "failed", "expected"),
    [
        ("cp1", {"cp2": ["etcd"]}, "etcd would lose its quorum, because etcd does not work on cp2"),
        ("cp1", {"cp2": ["keepalived"], "cp3": ["haproxy"]}, "no load balancer would serve"),
        ("cp1", {"cp2": ["kube-apiserver"], "cp3": ["kube-apiserver"]}, "no API server would be left"),
        ("cp1", {"cp2": ["kube-apiserver", "haproxy"]}, ""),
        ("cp2", {"cp2": ["etcd"]}, ""),
        ("w1", {"cp2": ["etcd"]}, ""),
    ],
)
def test_reboot_is_refused_if_the_other_machines_cannot_take_over(inventory, name, failed, expected):
    refusals = plan_reboot(inventory, [name], failed=failed).refusals
    assert [expected in item.error.message for item in refusals] == [True] * bool(expected)


def test_machine_that_cannot_be_checked_may_still_hold_the_quorum(inventory, monkeypatch):
    healthy = service_health.Report(services=dict.fromkeys(UNITS, service_health.Service()))
    reports = {"cp1": service_health.Report(error="timed out"), "cp2": healthy, "cp3": healthy}
    monkeypatch.setattr(service_health, "read_service_reports", lambda *arguments: reports)
    assert not list(
        redundancy.problems(inventory, "cp1", reboots.read_working_units(inventory, None, reports))
    )
    reports["cp2"] = service_health.Report(error="no route to host")
    [problem] = redundancy.problems(inventory, "cp1", reboots.read_working_units(inventory, None, reports))
    assert "etcd would lose its quorum" in problem


@pytest.mark.parametrize("timeout", ["0s", "15", f"{10**20}d"])
def test_unusable_timeout_is_rejected_before_any_reboot(timeout, capsys):
    assert main.run(["reboot", "--yes", "--timeout", timeout, "-i", "missing.yml"])
    assert "--timeout" in capsys.readouterr().err


def test_interrupted_and_failed_machines_go_first(inventory):
    change = plan_reboot(
        inventory, ["cp1", "cp2", "cp3", "w1"], failed={"cp3": ["etcd"]}, begun=frozenset({"w1"})
    )
    assert (change.names, change.refusals) == (["w1", "cp3", "cp1", "cp2"], ())


def test_this_computer_is_rebooted_last_and_only_by_name(inventory):
    change = plan_reboot(inventory, ["cp1", "w1"], this_computer="cp1")
    assert (change.names, change.this_computer, list(change.disruption.drained)) == (["w1"], "", ["w1"])
    assert "kubeforge reboot cp1" in change.warnings[0]
    change = plan_reboot(inventory, ["cp1", "w1"], this_computer="cp1", named=["cp1", "w1"])
    assert (change.names, change.this_computer) == (["w1"], "cp1")


def test_this_computer_is_recognized_over_ssh(inventory):
    boot = subprocess.run(["sh", "-c", shell.render(boots._READ)], capture_output=True, text=True, check=True)
    assert boots.is_this_computer(inventory.machines[0], boot.stdout.strip())
    assert not boots.is_this_computer(inventory.machines[0], f"{boot.stdout.strip()}1")  # A container on it.


def test_single_node_is_not_drained_and_its_outage_is_named(tmp_path):
    inventory = load.load(write(tmp_path, "", host_group_yaml("control_plane", "192.0.2.11")))
    change = plan_reboot(inventory, ["cp1"])
    assert (change.refusals, change.disruption.drained, list(change.disruption.rebooted)) == ((), {}, ["cp1"])
    assert "the API is unavailable while cp1 reboots" in change.disruption.notes[0]


def plan_updates(inventory, selection, **reports):
    request = observation.Request(now=None, steps=(), packages=selection)
    observed = observation.Observed(request=request, inventory=inventory, recorded={}, os_updates=reports)
    return os_updates.UpdatePackages().plan(inventory, observed)


def test_plan_names_packages_and_reboots_and_disrupts_no_other_machine(inventory):
    libssl = {
        "waiting": {"libssl3": True},
        "updates": {"libssl3": Versions("1", "2")},
        "in_use": ("libssl3",),
    }
    change = plan_updates(
        inventory,
        "security",
        cp1=Report(**libssl, is_this_computer=True),
        cp2=Report(updates={"runc": Versions("1", "2")}),
        cp3=Report(),
        w1=Report(**libssl),
    )
    assert [(item.machine, item.text) for item in change.items] == [
        ("cp1", "update libssl3"),
        ("cp2", "update runc"),
        ("w1", "update libssl3"),
        ("w1", "reboot, because running services use libssl3"),
    ]
    assert list(change.disruption.drained) == ["w1"] and "kubeforge reboot cp1" in change.warnings[0]


def test_bare_packages_keeps_containers_running_and_names_what_it_leaves(inventory):
    report = Report(
        waiting={"libssl3": True, "tzdata": False}, outdated=("containerd-shim",), lists_problem="x"
    )
    change = plan_updates(inventory, "cluster", w1=report)
    assert not (change.items or change.refusals)
    assert "on w1: libssl3. Install" in change.warnings[0] and "on w1: tzdata" in change.warnings[1]
    assert plan_updates(inventory, "security", w1=report).refusals


def test_hints_keep_the_limit(inventory):
    scope = Scope(limit=frozenset({"w1", "cp1"}))
    request = observation.Request(now=None, steps=(), packages="all", scope=scope)
    plan = decision.decide(inventory, observation.Observed(request=request, inventory=inventory, recorded={}))
    assert plan.command == "kubeforge up --packages=all --limit cp1,w1"


def test_status_names_security_updates_and_reboots():
    report = Report(waiting={"libssl3": True, "runc": True, "tzdata": False}, held=("runc",))
    reports = {"w1": report, "w2": report, "w3": Report(kernel="6.1.0-9-amd64"), "w4": Report()}
    assert list(waiting_updates.warnings(reports)) == [
        "Security updates are waiting on w1, w2: libssl3. "
        "Install them with: kubeforge up --packages=security",
        "Security updates are held back on w1, w2: runc. Release them with: apt-mark unhold",
        "A reboot is needed on w3, because the newer kernel 6.1.0-9-amd64 is installed. "
        "Run: kubeforge reboot --needed",
    ]


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("", None),
        ("--packages", "cluster"),
        ("--packages -v", "cluster"),
        ("--packages all", "all"),
        ("--packages=security", "security"),
    ],
)
def test_value_of_packages_is_optional(words, expected):
    command = typer.main.get_group(main.build_app()).commands["plan"]
    assert command.make_context("plan", words.split()).params["packages"] == expected


def test_machine_that_was_only_unreachable_is_checked_again_before_its_reboot(inventory, monkeypatch):
    replies, ended = iter([None, None, "old", "old"]), []

    def read(machine, state):
        if reply := next(replies):
            return reply
        raise ssh.Unreachable(machine.name, "no route to host", "check it")

    monkeypatch.setattr(waiting, "clock", VirtualClock())
    monkeypatch.setattr(boots, "read", read)
    monkeypatch.setattr(boots, "end", lambda machine, state, boot: ended.append(machine.name) or "new")
    monkeypatch.setattr(reboots, "begun", lambda state: {"cp1": journal.Boot(identity="old")})
    working = {"cp1": UNITS, "cp2": (), "cp3": UNITS}
    monkeypatch.setattr(reboots, "read_working_units", lambda *arguments: working)
    rebooter = reboots.Rebooter(inventory, None, progress.SilentReporter(), NO_CONSENT, None, "the command")
    monkeypatch.setattr(rebooter, "_record", lambda **changes: None)
    with pytest.raises(errors.VerifyError, match="etcd would lose its quorum"):
        rebooter.reboot(["cp1"])
    assert not ended
