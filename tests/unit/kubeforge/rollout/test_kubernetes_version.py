"""New clusters on upstream's binaries, and the order, refusals and rollback of a minor upgrade."""

import contextlib
import datetime

import pytest
import yaml

from control_plane.apiserver.authorization import rules
from control_plane.apiserver.authorization.bootstrap_policy import cluster_roles, controller_roles
from kubeforge import errors, resources
from kubeforge.change.step import Context
from kubeforge.commands import roles
from kubeforge.commands.results import Machines
from kubeforge.commands.steps import converge as converge_step
from kubeforge.converge import playbooks as converge
from kubeforge.converge import variables
from kubeforge.inventory import load
from kubeforge.inventory import upstream as selection
from kubeforge.inventory.features import table as features
from kubeforge.objects import manifests, scrape_targets
from kubeforge.preflight import facts
from kubeforge.rollout import kubernetes_rollback, kubernetes_version, software, upgrade
from kubeforge.software import installed, packages, switching, version_skew
from kubeforge.software import selection as stage
from kubeforge.software.bundle import release
from kubeforge.state import local as states

API = "kube-apiserver"


@pytest.fixture
def inventory(tmp_path):
    def build(version="", components=("all",), machines=None, **settings):
        groups = {
            "control_plane": {"hosts": {f"cp{n}": {"ansible_host": f"192.0.2.1{n}"} for n in (1, 2, 3)}},
            "workers": {"hosts": {"w1": {"ansible_host": "192.0.2.21"}}},
        }
        if version:
            settings["upstream"] = {
                "version": version,
                "components": list(components),
                "machines": machines or {},
            }
        content = {"vars": {"kubeforge": {"api": {"vip": "192.0.2.9"}, **settings}}, "children": groups}
        (tmp_path / "inventory.yml").write_text(yaml.safe_dump({"all": content}))
        return load.load(tmp_path / "inventory.yml")

    return build


def binary(name, version):
    return f"{name} {packages.ROOT}/{name}-{version}-abc123/{name}"


def running(cluster, version, api_version=""):
    return {
        machine.name: installed.parse(
            f"program={binary(name, api_version if name == API and api_version else version)}"
            for name in selection.components_on_machine(cluster, machine)
        )
        for machine in cluster.cluster
    }


def plan(cluster, programs):
    return switching.plan_switch(cluster, programs, portable_containers=True)


def components(switch):
    return [{change.component for change in phase} for phase in switch.phases]


def test_new_cluster_on_upstream_binaries_needs_no_confirmation_unless_versions_are_mixed(inventory):
    cluster = inventory("1.33.4")
    nothing = {machine.name: {} for machine in cluster.cluster}
    assert plan(cluster, nothing) == switching.Switch()
    assert "would be newer than the API server 1.33" in plan(inventory("1.33.4", [API]), nothing).risks[0]


def test_api_servers_go_first_in_an_upgrade_and_last_in_a_downgrade(inventory):
    older, newer = inventory("1.33.4"), inventory("1.34.3")
    clients = {"kube-controller-manager", "kube-scheduler", "kubelet", "kube-proxy"}
    forward, back = plan(newer, running(older, "1.33.4")), plan(older, running(newer, "1.34.3"))
    assert (components(forward), forward.api_minors) == ([{API}, clients], ((33, 34),))
    assert (components(back), back.api_minors) == ([clients, {API}], ((34, 33),))
    assert forward.risks[0] == "Kubernetes is upgraded from 1.33.4 to 1.34.3."
    backup, first, _ = kubernetes_version.describe_steps(newer, forward)
    assert "back up" in backup and "restart kube-apiserver on cp1, cp2, cp3" in first


def test_interrupted_upgrade_continues_with_what_is_left(inventory):
    cluster = inventory("1.34.3")
    switch = plan(cluster, running(cluster, "1.33.4", "1.34.3"))
    assert len(switch.phases) == 1 and API not in components(switch)[0] and switch.risks


def test_patch_release_needs_no_confirmation_and_no_phases(inventory):
    cluster = inventory("1.34.3")
    switch = plan(cluster, running(cluster, "1.34.1"))
    assert switch.changes and not switch.risks and not switch.changes_minor_version


@pytest.mark.parametrize(
    ("old", "old_api", "new", "step"),
    [("1.33.4", "", "1.35.0", 34), ("1.33.4", "1.34.3", "1.35.0", 34), ("1.36.2", "", "1.34.3", 35)],
)
def test_skipping_a_minor_version_is_refused(inventory, old, old_api, new, step):
    cluster = inventory(new)
    (problem,) = plan(cluster, running(cluster, old, old_api)).problems
    assert problem.endswith(f"go to 1.{step} first")


def test_machine_cannot_join_with_a_version_that_the_api_servers_lack(inventory):
    cluster = inventory("1.34.3")
    (problem,) = plan(cluster, running(cluster, "1.33.4") | {"w1": {}}).problems
    assert problem.startswith("w1 would join with Kubernetes 1.34.3")
    assert not plan(cluster, running(cluster, "1.33.4", "1.34.3") | {"w1": {}}).problems


def test_limit_cannot_take_clients_ahead_of_an_api_server(inventory):
    cluster = inventory("1.34.3")
    switch = plan(cluster, running(cluster, "1.33.4"))
    assert "kube-apiserver on cp2, cp3 must get" in kubernetes_version.limit_problem(switch, {"cp1"})
    assert not kubernetes_version.limit_problem(switch, {"cp1", "cp2", "cp3"})


def test_nodes_are_drained_only_if_the_setting_asks_for_it(inventory):
    for drain, expected in (("reboot", []), ("always", ["cp1", "cp2", "cp3", "w1"])):
        cluster = inventory("1.34.3", upgrade={"drain": drain})
        switch = plan(cluster, running(cluster, "1.33.4"))
        assert kubernetes_version.nodes_to_drain(cluster, switch) == expected
        assert ("restarts its pods" in switch.risks[1]) == bool(expected)


def test_clients_keep_their_binaries_during_the_first_rollout(inventory, tmp_path):
    cluster, state = inventory("1.34.3"), states.ClusterState(tmp_path / "state")
    programs = running(cluster, "1.33.4")
    wanted = {
        machine: {name: packages.installed_package(name, "1.34.3", "/new") for name in names}
        for machine, names in programs.items()
    }
    stage.write(state, wanted)
    machine_facts = {name: facts.Facts(programs=programs[name]) for name in programs}
    with kubernetes_version.holding_back(plan(cluster, programs).phases[1], machine_facts, state):
        units = variables.build_ansible_inventory(cluster, state, {})["all"]["hosts"]["cp1"][
            "kubeforge_upstream"
        ]
    assert units[API]["program"] == f"/new/{API}"
    assert units["kubelet"]["program"] == binary("kubelet", "1.33.4").split()[1]
    assert stage.read(state) == wanted


@pytest.mark.parametrize(
    ("clients", "servers", "target", "expected"),
    [
        ("1.33.4", "1.33.4", "1.34.3", [("1.34.3", "1.33.4"), ("1.34.3", "1.34.3")]),
        # The last API server may return to 1.33, because a run first reverts an interrupted wave.
        ("1.33.4", "1.34.3", "1.34.3", [("1.34.3", "1.33.4"), ("1.34.3", "1.34.3")]),
        ("1.34.3", "1.34.3", "1.33.4", [("1.34.3", "1.33.4"), ("1.33.4", "1.33.4")]),
        ("1.33.4", "1.34.3", "1.33.4", [("1.33.4", "1.33.4")]),
        ("1.34.1", "1.34.1", "1.34.3", [("1.34.3", "1.34.3")]),
    ],
    ids=["upgrade", "continued upgrade", "downgrade", "abandoned upgrade", "patch release"],
)
def test_versions_of_each_rollout(inventory, tmp_path, monkeypatch, clients, servers, target, expected):
    cluster, state = inventory(target), states.ClusterState(tmp_path / "state")
    programs = running(cluster, clients, servers)
    wanted = {
        machine: {name: packages.installed_package(name, target, "/new") for name in names}
        for machine, names in programs.items()
    }
    stage.write(state, wanted)
    rollouts = []

    def roll_out(*arguments):
        current = stage.read(state)["cp1"]
        rollouts.append((current[API].version, current["kubelet"].version))
        return converge.Result(changed={"cp1": 1})

    monkeypatch.setattr(roles, "roll_out", roll_out)
    context = Context(state=state, reporter=None, now=None).with_results(
        software.Changes(switch=plan(cluster, programs))
    )
    found = {name: facts.Facts(programs=programs[name]) for name in programs}
    converge_step._roll_out_in_phases(context, Machines(cluster, found))
    assert rollouts == expected


@pytest.mark.parametrize(("reverted", "held_back"), [("1.34.3", [API] * 3), ("1.33.1", []), ("", [])])
def test_clients_of_an_interrupted_wave_are_downgraded_again_before_the_api_servers(
    inventory, reverted, held_back
):
    """The run begins by reverting that wave, which gives the machine its newer clients back."""
    cluster = inventory("1.33.4")
    programs = running(cluster, "1.33.4", "1.34.3")
    programs["cp3"] |= installed.parse(
        [f"program={binary('kubelet', '1.33.4')}", f"reverted_program={binary('kubelet', reverted)}"]
    )
    changes = kubernetes_version.second_rollout(cluster, plan(cluster, programs))
    assert [change.component for change in changes] == held_back


def test_rollback_keeps_the_backups_from_before_the_upgrades(inventory, tmp_path, monkeypatch):
    state, days = states.ClusterState(tmp_path / "state"), iter(range(2, 9))
    monkeypatch.setattr(upgrade.datastore, "save", lambda inventory, state, file, step: file.touch())
    (states.make_dir(state.backups_dir) / "before-upgrade-20260101-000000-to-0.5.0.db").touch()

    def kept_days(target, clients, servers):
        cluster, now = inventory(target), datetime.datetime(2026, 1, next(days), tzinfo=datetime.UTC)
        machine_facts = {
            name: facts.Facts(programs=programs)
            for name, programs in running(cluster, clients, servers).items()
        }
        kubernetes_version.save_backup(cluster, state, machine_facts, print, now)
        return sorted(int(file.name.split("-")[2][-2:]) for file in state.backups_dir.iterdir())

    assert kept_days("1.34.3", "1.33.4", "1.33.4") == [1, 2]
    assert kept_days("1.34.3", "1.33.4", "1.34.3") == [1, 2, 3]
    assert kept_days("1.33.4", "1.34.3", "1.34.3") == [1, 2, 4]
    assert kept_days("1.35.0", "1.34.3", "1.34.3") == [1, 5]


def test_unfinished_upgrade_of_kubeforge_is_rolled_back_first(inventory, tmp_path, monkeypatch):
    """The machines that have not been upgraded yet do not show that this is the more recent upgrade."""
    cluster, state = inventory("1.34.3"), states.ClusterState(tmp_path / "state")
    programs = running(cluster, "1.34.3")
    machine_facts = {name: facts.Facts(programs=programs[name]) for name in programs}
    kept = "\n".join(f"kept={binary(name, '1.34.1')}" for name in programs["cp1"])
    monkeypatch.setattr(kubernetes_rollback.ssh, "connect", lambda *arguments: contextlib.nullcontext())
    monkeypatch.setattr(kubernetes_rollback.ssh, "run_as_root", lambda *arguments: kept)
    releases = dict.fromkeys(programs, release.release_name())
    monkeypatch.setattr(upgrade, "machine_releases", lambda *arguments: releases)
    assert kubernetes_rollback.find_rollback(cluster, machine_facts, state).to == "1.34.1"
    releases["cp1"] = "0.3.0"
    assert kubernetes_rollback.find_rollback(cluster, machine_facts, state) is None


def test_release_of_kubeforge_follows_the_same_rules(inventory, monkeypatch):
    monkeypatch.setattr(version_skew, "FIRST_RELEASES", {37: "0.1.0", 38: "0.6.0", 39: "0.10.0"})

    def api_minors(cluster, old, new):
        return list(
            software._own_api_minors(cluster, upgrade.Upgrade(releases={"cp1": old}, to=new, waves=()))
        )

    assert api_minors(inventory(), "0.4.0+9f", "0.5.2+01") == []
    assert api_minors(inventory(), "0.5.2+01", "0.9.0+02") == [(37, 38)]
    assert api_minors(inventory("1.37.0"), "0.4.0", "0.10.0") == []
    with pytest.raises(errors.ConfigError, match=r"go to 1\.38 first") as refused:
        api_minors(inventory(), "0.4.0", "0.10.0")
    assert "KubeForge 0.6.0" in refused.value.hint


def plan_rollback(cluster, programs, kept, former="", **overrides):
    binaries = {
        machine: kubernetes_rollback.parse_binaries(
            [f"kept={binary(name, version)}" for name in names for version in overrides.get(machine, kept)]
            + [f"former={binary(name, former)}" for name in names if former]
        )
        for machine, names in programs.items()
    }
    return kubernetes_rollback.plan_rollback(cluster, programs, binaries)


@pytest.mark.parametrize("clients", ["1.34.3", "1.33.4"], ids=["finished", "interrupted"])
def test_rollback_uses_the_older_binaries_on_the_machines(inventory, clients):
    cluster = inventory("1.34.3")
    rollback = plan_rollback(cluster, running(cluster, clients, "1.34.3"), ("1.33.4", "1.34.3"))
    assert (rollback.now, rollback.to) == ("1.34.3", "1.33.4")
    assert rollback.packages["w1"]["kubelet"].directory == f"{packages.ROOT}/kubelet-1.33.4-abc123"


def test_rollback_reverts_the_more_recent_of_two_upgrades_and_never_goes_forward(inventory):
    cluster, kept = inventory("1.34.3"), ("1.33.4", "1.34.3")
    assert plan_rollback(cluster, running(cluster, "1.34.3"), kept, former="1.33.4")
    assert plan_rollback(cluster, running(cluster, "1.34.3"), kept, former="1.34.3") is None
    assert plan_rollback(cluster, running(cluster, "1.33.4"), kept) is None


def test_rollback_that_was_interrupted_at_the_last_api_server_is_finished(inventory):
    """Otherwise, running it again would roll back KubeForge itself."""
    cluster = inventory("1.34.3")
    programs = running(cluster, "1.33.4")
    programs["cp1"] |= installed.parse(
        [f"program={binary(API, '1.33.4')}", f"reverted_program={binary(API, '1.34.3')}"]
    )
    rollback = plan_rollback(cluster, programs, ("1.33.4", "1.34.3"), former="1.33.4")
    assert rollback and (rollback.now, rollback.to) == ("1.34.3", "1.33.4")


def test_rollback_is_refused_if_a_machine_joined_after_the_upgrade(inventory):
    cluster = inventory("1.34.3")
    with pytest.raises(errors.StateError, match=r"w1 has no kubelet 1\.33\.4"):
        plan_rollback(cluster, running(cluster, "1.34.3"), ("1.33.4", "1.34.3"), w1=("1.34.3",))


def test_companion_runs_and_is_scraped_only_next_to_upstream_controller_manager(inventory, tmp_path):
    state, name = states.ClusterState(tmp_path / "state"), "companion-controllers"
    for version, expected in (("", []), ("1.37.0", ["cp2"])):
        cluster = inventory(version, [], {"cp2": ["kube-controller-manager"]}, monitoring={"enabled": True})
        assert [machine.name for machine in features.machines_with(cluster, name)] == expected
        assert (name in [target.job for target in scrape_targets.all_scrape_targets(cluster)]) == bool(
            expected
        )
        relayed = variables.cluster_variables(cluster, state)["kubeforge_relayed_metrics"]
        assert (f"{name}=10266" in relayed) == bool(expected)


def test_roles_for_upstream_api_server_equal_our_default_roles(inventory):
    def rendered(cluster):
        objects = manifests.render(
            resources.path("templates/addons"), manifests.template_values(cluster, b"", "", "")
        )
        return [obj for obj in objects if obj["metadata"]["name"].startswith("kubeforge:upstream:")]

    defaults = {
        (obj["kind"], obj["metadata"]["name"].rpartition(":")[2]): obj
        for obj in (
            *cluster_roles.CLUSTER_ROLES,
            *cluster_roles.CLUSTER_ROLE_BINDINGS,
            *controller_roles.CONTROLLER_ROLES,
            *controller_roles.CONTROLLER_ROLE_BINDINGS,
        )
    }
    assert rendered(inventory()) == []
    objects = rendered(inventory("1.34.3"))
    assert len(objects) == 22
    for obj in objects:
        name = obj["metadata"]["name"].rpartition(":")[2]
        default = defaults[obj["kind"], name]
        if obj["kind"] == "ClusterRoleBinding":
            assert obj["subjects"] == default["subjects"]
        elif name == "certificate-controller":  # Upstream has the rest of this role.
            assert obj["rules"] == [rule for rule in default["rules"] if rule["verbs"] == ["approve"]]
        elif name in ("kube-scheduler", "node-controller", "pvc-protection-controller"):
            assert not rules.uncovered_rules(rules.compile_rules(default), rules.compile_rules(obj))
        else:
            assert obj["rules"] == default["rules"]


@pytest.mark.parametrize(("version", "has_endpoints"), [("1.33.4", True), ("1.34.3", False), ("", False)])
def test_metrics_api_has_endpoints_only_for_api_servers_that_need_them(inventory, version, has_endpoints):
    values = manifests.template_values(inventory(version), b"", "", "")
    names = map(manifests.display_name, manifests.render(resources.path("templates/addons"), values))
    assert ("Endpoints kube-system/metrics-server" in names) == has_endpoints
