"""Which roles a change affects, and what `--limit` selects and refuses."""

import io
import re
from pathlib import Path

import pytest
import yaml
from msgspec.structs import replace

from kubeforge import errors, progress, resources
from kubeforge.commands import limited_runs
from kubeforge.converge import role_inputs, selection, variables
from kubeforge.inventory import host_patterns, load
from kubeforge.rollout import upgrade, waves
from kubeforge.state import local as states

INVENTORY = load.load(Path(__file__).parents[4] / "inventories/local.yml")


def digests(inventory, root):
    return role_inputs.role_input_digests(
        variables.build_ansible_inventory(inventory, states.ClusterState(root), {}), root
    )


def affected_roles(inventory, tmp_path, machine):
    before, after = (
        digests(INVENTORY, tmp_path / "state")[machine],
        digests(inventory, tmp_path / "copy")[machine],
    )
    return {role for role in after if after[role] != before[role]}


def with_worker(**fields):
    machines = tuple(
        replace(machine, **fields) if machine.name == "w1" else machine for machine in INVENTORY.machines
    )
    return replace(INVENTORY, machines=machines)


@pytest.mark.parametrize(
    ("settings", "roles"),
    [
        ({}, set()),
        ({"component_flags": {"kube-scheduler": {"v": "4"}}}, {"kube_scheduler"}),
        ({"proxy_config": {"oomScoreAdj": 0}}, {"kube_proxy"}),
        ({"manage_firewall": False}, {"base"}),
    ],
)
def test_setting_change_reruns_only_ansible_roles_that_use_it(tmp_path, settings, roles):
    assert (
        affected_roles(replace(INVENTORY, settings=replace(INVENTORY.settings, **settings)), tmp_path, "cp1")
        == roles
    )


def test_kubelet_setting_reruns_only_kubelet_role_on_that_machine(tmp_path):
    content = yaml.safe_load(INVENTORY.path.read_text())
    content["all"]["children"]["workers"]["hosts"]["w1"]["kubelet"] = {"max_pods": 9}
    (tmp_path / "inventory.yml").write_text(yaml.safe_dump(content, sort_keys=False))
    changed = load.load(tmp_path / "inventory.yml")
    assert (affected_roles(changed, tmp_path, "w1"), affected_roles(changed, tmp_path, "w2")) == (
        {"kubelet"},
        set(),
    )


def test_new_worker_reruns_only_base_and_haproxy_roles_on_other_workers(tmp_path):
    new = replace(INVENTORY.find_machine("w1"), name="w9", address="10.77.0.99")
    assert affected_roles(replace(INVENTORY, machines=(*INVENTORY.machines, new)), tmp_path, "w1") == {
        "base",
        "haproxy",
    }


def test_custom_ansible_vars_rerun_all_roles_and_templates_disable_skipping(tmp_path):
    assert role_inputs.ALL_ROLES in affected_roles(
        with_worker(variables={"etcd_snapshot_count": 1}), tmp_path, "w1"
    )
    assert "w1" not in digests(with_worker(variables={"anything": "{{ lookup('env', 'X') }}"}), tmp_path)


def test_every_generated_variable_is_an_input_of_some_role(tmp_path):
    generated = variables.build_ansible_inventory(INVENTORY, states.ClusterState(tmp_path), {})["all"]
    names = {*generated["vars"], *(name for host in generated["hosts"].values() for name in host)}
    used = frozenset().union(*role_inputs.role_variable_dependencies().values())
    # The flags count by component, and only other playbooks use the API's host.
    unused = {name for name in names - used if name.startswith("kubeforge_")}
    assert unused == {"kubeforge_component_flags", "kubeforge_api_host"}
    group_vars = resources.path("playbooks/group_vars/all.yml").read_text()
    assert re.findall(r"kubeforge_flags(?!\[')", group_vars) == ["kubeforge_flags"], (
        "index it with a literal name"
    )


def test_every_task_of_a_role_runs_with_the_roles_tag():
    for play in yaml.safe_load(resources.path("playbooks/site.yml").read_text()):
        for task in play["tasks"]:
            if role := task.get("ansible.builtin.import_role"):
                tasks = resources.path(f"roles/{role['name']}/tasks/{role.get('tasks_from', 'main')}.yml")
                for role_task in yaml.safe_load(tasks.read_text()):
                    assert role["name"] in [*task.get("tags", ()), *role_task.get("tags", ())], (
                        tasks,
                        role_task["name"],
                    )


@pytest.mark.parametrize(
    ("pattern", "names"),
    [
        ("w1", "w1"),
        ("workers:!w1", "w2"),
        ("cp*,lb1", "cp1 cp2 cp3 lb1"),
        ("etcd[0]", "cp1"),
        ("~w[12]:&cluster", "w1 w2"),
    ],
)
def test_limit_flag_accepts_ansible_host_patterns(pattern, names):
    assert host_patterns.resolve_host_pattern(INVENTORY, pattern) == set(names.split())


@pytest.mark.parametrize("pattern", ["w9", "w1,gpus", "all:!w9", "w1:&w2", "", "~(", "@/nonexistent"])
def test_limit_flag_rejects_host_pattern_that_matches_nothing(pattern):
    with pytest.raises(errors.UsageError, match="--limit"):
        host_patterns.resolve_host_pattern(INVENTORY, pattern)


@pytest.mark.parametrize(
    "pending",
    [{"leaving": ["w3"]}, {"new": ["cp3"]}, {"upgrades_etcd": True}],
    ids=["removal", "member", "etcd"],
)
def test_limit_flag_is_rejected_for_changes_that_need_other_machines(pending):
    scope, no_changes = (
        selection.Scope(limit=frozenset({"cp3", "w1"})),
        {"new": [], "leaving": [], "upgrades_etcd": False},
    )
    limited_runs.check(INVENTORY, scope, **no_changes | {"new": ["w1"]})
    with pytest.raises(errors.UsageError, match="--limit cannot be used"):
        limited_runs.check(INVENTORY, scope, **no_changes | pending)


def test_limit_flag_never_upgrades_worker_before_control_plane():
    def plan_limited_upgrade(outdated, *names):
        planned = upgrade.Upgrade(
            releases={}, to="new", waves=waves.plan_waves(INVENTORY.machines, outdated, 5)
        )
        return limited_runs.upgrade_within_limit(INVENTORY, selection.Scope(limit=frozenset(names)), planned)

    assert plan_limited_upgrade(["cp1", "cp2", "w1"], "cp1").waves == (waves.Wave("control_plane", ("cp1",)),)
    assert plan_limited_upgrade(["w1", "w2"], "w2").waves == (waves.Wave("workers", ("w2",)),)
    with pytest.raises(errors.UsageError, match="before cp2"):
        plan_limited_upgrade(["cp1", "cp2", "w1"], "cp1", "w1")


def test_quiet_progress_prints_changes_and_a_step_after_ten_seconds_of_silence():
    stream, now = io.StringIO(), [0.0]
    view = progress.PlainReporter(stream, clock=lambda: now[0], verbose=False)
    for now[0], text in (
        (1, "first"),
        (2, f"{progress.CHANGED_PREFIX}a file"),
        (11, "second"),
        (13, "third"),
    ):
        view.step("w1", text)
    assert [line.partition("w1: ")[2] for line in stream.getvalue().splitlines()] == [
        "changed: a file",
        "third",
    ]
