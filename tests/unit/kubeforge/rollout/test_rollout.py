"""Rollouts: the order of machines, when a rollout stops, and what a rollback finds."""

import shutil
from pathlib import Path

import msgspec
import pytest

from kubeforge import errors, resources
from kubeforge.inventory import load, model
from kubeforge.preflight import facts
from kubeforge.rollout import health_gate, rollback, upgrade, waves
from kubeforge.software.bundle import release
from kubeforge.state import identity

SIX = load.load(Path(__file__).parents[4] / "inventories/local.yml")
ALL = [machine.name for machine in SIX.machines]
OWN = identity.Fingerprint(id="1", authorities=frozenset({"ours"}))
SERVES = (facts.Listener(6443, "kube-apiserver.service", "python3"),)


def facts_with_release(name: str, **extra: object) -> facts.Facts:
    """The facts of a machine in this cluster that runs the given release."""
    cluster = identity.Cluster(id="1", name="local", created="", operator="")
    machine = identity.Machine(cluster=cluster, role="", release=name)
    return msgspec.structs.replace(facts.Facts(identity=machine, listeners=SERVES), **extra)


def wave_machines(ordered: tuple[waves.Wave, ...]) -> list[tuple[str, ...]]:
    return [wave.machines for wave in ordered]


def test_only_workers_share_rollout_wave() -> None:
    ordered = waves.plan_waves(SIX.machines, ALL, 2)
    assert wave_machines(ordered) == [("lb1",), ("cp1",), ("cp2",), ("cp3",), ("w1", "w2")]


def test_rollback_order_keeps_nodes_no_newer_than_api_servers() -> None:
    ordered = waves.plan_waves(SIX.machines, ALL, "10%", back=True)
    assert wave_machines(ordered) == [("w2",), ("w1",), ("cp3",), ("cp2",), ("cp1",), ("lb1",)]


def test_up_to_date_machines_are_excluded_from_rollout_waves() -> None:
    assert wave_machines(waves.plan_waves(SIX.machines, ["w2", "cp3"], "100%")) == [("cp3",), ("w2",)]


def test_machine_with_several_roles_is_rolled_out_as_control_plane() -> None:
    multi_role = model.Machine(
        name="a", address="10.0.0.1", groups=("load_balancer", "control_plane", "workers")
    )
    assert waves.wave_kind(multi_role) == "control_plane"


@pytest.mark.parametrize(
    ("batch", "nodes", "count"), [("10%", 2, 1), ("10%", 55, 5), ("100%", 7, 7), (3, 100, 3), (0, 5, 1)]
)
def test_batch_size_is_count_or_percentage_of_nodes(batch: int | str, nodes: int, count: int) -> None:
    assert waves.batch_size(batch, nodes) == count


WELL = health_gate.Health()
SILENT = health_gate.Health(silent="connection refused")
ILL = health_gate.Health(not_ready={"w1": "no network"})


@pytest.mark.parametrize(
    ("before", "now", "problem"),
    [
        pytest.param(WELL, WELL, "", id="well"),
        pytest.param(WELL, ILL, "w1 is not Ready: no network", id="ill-since"),
        pytest.param(ILL, ILL, "", id="ill-before"),
        pytest.param(WELL, SILENT, "the API has become unavailable: connection refused", id="api-away"),
        pytest.param(SILENT, SILENT, "", id="api-was-away"),
        pytest.param(
            WELL, health_gate.Health(not_ready={"w9": "x"}), "", id="a-machine-that-was-not-touched"
        ),
    ],
)
def test_health_gate_stops_rollout_only_for_new_problems(
    before: health_gate.Health, now: health_gate.Health, problem: str
) -> None:
    assert health_gate.rollout_stop_reason(["w1"], before, now) == problem


def test_inventory_templates_do_not_affect_release_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for directory in ("playbooks", "roles", "templates"):
        shutil.copytree(resources.path(directory), tmp_path / directory)
    monkeypatch.setattr(resources, "path", lambda name: tmp_path / name)
    before = release.release_name.__wrapped__()
    for name, affects_release in (("inventory.yml", False), ("cloud.yml", False), ("service.j2", True)):
        with (tmp_path / "templates" / name).open("a") as file:
            file.write("# a comment\n")
        assert (release.release_name.__wrapped__() != before) == affects_release


def test_machines_of_another_release_are_upgraded_and_new_ones_are_not() -> None:
    facts_by_name = {name: facts_with_release("0.0.9") for name in ALL} | {
        "w1": facts_with_release(release.release_name()),
        "w2": facts.Facts(),
    }
    result = upgrade.plan_upgrade(SIX, facts_by_name, OWN)
    assert result is not None
    assert (result.source_releases, result.to) == ("0.0.9", release.release_name())
    assert wave_machines(result.waves) == [("lb1",), ("cp1",), ("cp2",), ("cp3",)]


def test_machines_without_recorded_release_count_as_first_release() -> None:
    first = facts.Facts(authorities=frozenset({"ours"}), listeners=SERVES)
    result = upgrade.plan_upgrade(SIX, dict.fromkeys(ALL, first), OWN)
    assert result is not None and result.source_releases == "0.1.0"


def test_no_rolling_upgrade_without_running_api_server() -> None:
    assert (
        upgrade.plan_upgrade(SIX, {name: facts_with_release("0.0.9", listeners=()) for name in ALL}, OWN)
        is None
    )


def test_interrupted_rollback_resumes() -> None:
    facts_by_name = {name: facts_with_release("2", former="1") for name in ALL} | {
        "w1": facts_with_release("1"),
        "w2": facts_with_release("1"),
    }
    planned = rollback.plan_rollback(SIX, facts_by_name, OWN)
    assert (planned.now, planned.to) == ("2", "1")
    assert wave_machines(planned.waves) == [("cp3",), ("cp2",), ("cp1",), ("lb1",)]


def test_half_upgraded_machine_is_rolled_back_too() -> None:
    facts_by_name = {name: facts_with_release("1") for name in ALL} | {
        "cp1": facts_with_release("1", former="1"),
        "lb1": facts_with_release("2", former="1"),
    }
    assert wave_machines(rollback.plan_rollback(SIX, facts_by_name, OWN).waves) == [("cp1",), ("lb1",)]


@pytest.mark.parametrize(
    ("change", "message"),
    [
        pytest.param(
            {name: facts_with_release("2") for name in ALL}, "no machine has a previous release", id="none"
        ),
        pytest.param(
            {"w2": facts_with_release("2")},
            r"no common previous release to roll back to \(w2\)",
            id="joined-later",
        ),
        pytest.param({"w2": facts_with_release("2", former="0")}, "w2: 0", id="different-ones"),
    ],
)
def test_rollback_without_common_previous_release_is_refused(
    change: dict[str, facts.Facts], message: str
) -> None:
    with pytest.raises(errors.StateError, match=message):
        rollback.plan_rollback(SIX, {name: facts_with_release("2", former="1") for name in ALL} | change, OWN)
