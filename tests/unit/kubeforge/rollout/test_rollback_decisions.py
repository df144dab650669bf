"""Which binaries a rollback returns to, and when it looks for data that older API servers would drop."""

import pytest

from kubeforge import errors
from kubeforge.inventory import load
from kubeforge.inventory import upstream as selection
from kubeforge.rollout import api_usage, kubernetes_rollback, rollback
from kubeforge.rollout.waves import Wave
from kubeforge.software import installed, packages, version_skew
from kubeforge.software.bundle import release
from tests.unit.kubeforge import inventories

OLD, NEW = "1.33.4", "1.34.3"


def cluster(directory, components="all"):
    groups = inventories.host_group_yaml("control_plane", "192.0.2.11")
    groups += inventories.host_group_yaml("workers", "192.0.2.21")
    settings = f"upstream: {{version: {NEW}, components: [{components}]}}"
    return load.load(inventories.write(directory, settings, groups))


def binary(name, version):
    return f"{name} {packages.ROOT}/{name}-{version}-abc123/{name}"


def plan(inventory, running, kept, selected=None):
    """`running` has each machine's version, and `kept` the versions on its disk."""
    programs, binaries = {}, {}
    for machine in inventory.cluster:
        names = selection.upstream_components(inventory, machine)
        programs[machine.name] = installed.parse(f"program={binary(n, running[machine.name])}" for n in names)
        binaries[machine.name] = kubernetes_rollback.parse_binaries(
            f"kept={binary(name, version)}" for name in names for version in kept[machine.name]
        )
    return kubernetes_rollback.plan_rollback(selected or inventory, programs, binaries)


def test_only_versioned_binaries_count_as_kept():
    lines = [f"kept={binary('kubelet', OLD)}", "kept=kubelet /usr/bin/kubelet", "other=kubelet /bin/kubelet"]
    binaries = kubernetes_rollback.parse_binaries(lines)
    assert ([program.version for program in binaries.kept["kubelet"]], binaries.former) == ([OLD], {})


@pytest.mark.parametrize(
    ("worker_runs", "on_control_plane", "on_worker", "target"),
    [
        (NEW, ["1.32.0", OLD, NEW], ["1.32.0", OLD], OLD),
        (OLD, [OLD], [], OLD),
        (NEW, [NEW], [OLD], None),
        ("1.35.0", [OLD], [OLD, NEW], OLD),
    ],
)
def test_control_plane_decides_the_version(tmp_path, worker_runs, on_control_plane, on_worker, target):
    running, kept = {"cp1": NEW, "w1": worker_runs}, {"cp1": on_control_plane, "w1": on_worker}
    planned = plan(cluster(tmp_path), running, kept)
    assert (planned and (planned.now, planned.to)) == (target and (NEW, target))


def test_rollback_is_refused_if_the_inventory_selects_other_components(tmp_path):
    running, kept = dict.fromkeys(("cp1", "w1"), NEW), dict.fromkeys(("cp1", "w1"), (OLD,))
    with pytest.raises(errors.StateError, match="does not select the components"):
        plan(cluster(tmp_path), running, kept, cluster(tmp_path, "kube-apiserver"))


@pytest.mark.parametrize(
    ("components", "target", "findings", "expected"),
    [
        ("all", OLD, ["a field"], ["a field"]),
        ("all", OLD, [], ["No object has a kind or field that Kubernetes 1.33 does not know."]),
        ("all", "1.34.1", ["a field"], []),
        ("kubelet", OLD, ["a field"], []),
    ],
)
def test_older_api_server_binaries_are_checked_for_dropped_data(
    tmp_path, monkeypatch, components, target, findings, expected
):
    monkeypatch.setattr(api_usage, "compatibility_findings", lambda *_: findings)
    planned = kubernetes_rollback.Rollback(now=NEW, to=target, packages={})
    assert kubernetes_rollback.describe_dropped_data(cluster(tmp_path, components), None, planned) == expected


@pytest.mark.parametrize(("target", "expected"), [("36", [(37, 36)]), ("37", []), ("38", [])])
def test_release_with_older_kubernetes_is_checked_for_dropped_data(monkeypatch, target, expected):
    monkeypatch.setattr(release, "release_name", lambda: "37")
    monkeypatch.setattr(version_skew, "minor_version_of_release", int)
    monkeypatch.setattr(api_usage, "compatibility_findings", lambda _, __, *versions: [versions])
    planned = rollback.Rollback(now="37", to=target, waves=())
    assert rollback.describe_dropped_data(None, None, planned) == expected


def test_rollback_checks_first_and_uncordons_last(monkeypatch):
    steps = []

    def run_waves(state, planned_waves, change, *_, checks):
        assert not checks.strict
        for wave in planned_waves:
            change(wave)

    monkeypatch.setattr(
        rollback.converge, "play", lambda *_, arguments, **__: steps.append(" ".join(arguments[:3]))
    )
    monkeypatch.setattr(rollback.rollout, "run", run_waves)
    monkeypatch.setattr(rollback.draining, "uncordon_drained_nodes", lambda *_: steps.append("uncordon"))
    monkeypatch.setattr(rollback.gateway_ports, "roll_back", lambda _: steps.append("ports"))
    rollback.run(None, None, rollback.Rollback(now="2", to="1", waves=(Wave("workers", ("w1",)),)), None)
    assert steps == ["--check --limit control_plane,w1", "--limit w1 --extra-vars", "ports", "uncordon"]


@pytest.mark.parametrize("old", ["0.1.0", "0.6.0+1a2b3c4d"])
def test_no_machine_returns_to_a_release_before_0_7(old, monkeypatch):
    monkeypatch.setattr(rollback.converge, "play", lambda *_, **__: pytest.fail("a machine was changed"))
    wave = Wave("workers", ("w1",))
    with pytest.raises(errors.StateError, match=r"older than 0\.7\.0") as refused:
        rollback.refuse_unsupported(None, rollback.Rollback(now="0.8.0", to=old, waves=(wave,)))
    assert old in refused.value.message and "restore a backup" in refused.value.hint
    with pytest.raises(errors.ConvergeError, match=r"older than 0\.7\.0"):
        rollback.revert_wave(None, None, {"w1": old}, print, wave)
