"""Every stage that runs roles on a machine finds the bundled system packages there."""

import datetime

import msgspec
import pytest

from kubeforge import progress
from kubeforge.change.step import Context
from kubeforge.commands import system_packages, up
from kubeforge.commands.results import Machines
from kubeforge.commands.steps import moves, removals
from kubeforge.converge import selection
from kubeforge.inventory import applied, load, members
from kubeforge.preflight import checks, facts, ownership
from kubeforge.rollout import software
from kubeforge.software.base_tree import debian_archive, machines
from kubeforge.software.base_tree import locks as base_trees
from kubeforge.state import local as states

INVENTORY = """
all:
  vars: {kubeforge: {name: test, software: {source: upstream}}}
  children:
    control_plane: {hosts: {cp: {ansible_host: 192.0.2.11}}}
    workers: {hosts: {w: {ansible_host: 192.0.2.21}}}
"""
ROCKY = facts.parse("os=rocky\nos_version=9.6\narch=x86_64\nhostname=installed")
PACKAGE = debian_archive.Package("haproxy", "1", "trixie", "pool/haproxy.deb", "0" * 64)
LOCK = base_trees.Lock(architecture="x86_64", packages=(PACKAGE,))


@pytest.fixture
def context(tmp_path):
    state = states.ClusterState(tmp_path / "state")
    base_trees.write_locks(state, {"x86_64": LOCK})
    (tmp_path / "inventory.yml").write_text(INVENTORY)
    inventory = load.load(tmp_path / "inventory.yml")
    members.record_members(state, inventory)
    context = Context(
        state=state, reporter=progress.SilentReporter(), now=datetime.datetime.now(datetime.UTC)
    )
    context = up.begin(context, inventory, up.steps_named("converge", "verify"))
    found = dict.fromkeys(("cp", "w"), checks.with_package_choice(inventory, ROCKY))
    context.results.add(Machines(inventory, found), software.Changes(base_trees={"x86_64": LOCK}))
    return context


@pytest.fixture
def sent(monkeypatch):
    """The machines that got their tree."""
    names = set()
    monkeypatch.setattr(machines, "ensure", lambda machine, *_: names.add(machine.name))
    monkeypatch.setattr(ownership, "belongs_to_cluster", lambda found, _: found.hostname == "installed")
    return names


def limited(context, *names):
    return msgspec.structs.replace(context, scope=selection.Scope(limit=frozenset(names)))


def test_machine_that_is_reset_to_change_its_role_gets_its_tree_again(context, sent, monkeypatch):
    monkeypatch.setattr(removals.builtin_objects, "open_nodes", lambda *_: None)
    monkeypatch.setattr(removals, "_remove_members", lambda *_: None)
    monkeypatch.setattr(removals.inspection, "gather_facts", lambda *_: ROCKY)
    removals.RemoveMachines().run(removals.Removal(leaving=(members.read(context.state)["w"],)), context)
    system_packages.install(context)
    assert sent == {"cp", "w"}


def test_machines_outside_the_limit_get_the_tree_only_if_their_firewalls_open(context, sent):
    system_packages.install(limited(context, "w"))
    assert sent == {"w"}
    context.results[Machines].facts["w"] = msgspec.structs.replace(
        context.results[Machines].facts["w"], hostname="new"
    )
    system_packages.install(limited(context, "w"))
    assert sent == {"cp", "w"}


def test_machines_have_the_tree_before_a_move_changes_their_firewalls(context, sent, monkeypatch):
    def stop(*_):
        raise InterruptedError

    monkeypatch.setattr(members, "record_moves", stop)
    with pytest.raises(InterruptedError):
        moves.MoveMachines().run(moves.Moves(names=()), context)
    assert sent == {"cp", "w"}


def test_lock_is_dropped_once_no_machine_uses_it(context):
    system_packages.finish(context)
    context.results.add(software.Changes())
    system_packages.finish(limited(context, "w"))
    assert base_trees.read_locks(context.state) == {"x86_64": LOCK}
    system_packages.finish(context)
    assert base_trees.read_locks(context.state) == {}


def test_kept_tree_stays_if_debian_has_moved_its_packages_to_another_suite(context, monkeypatch):
    built = context.state.root.parent / "built"
    built.mkdir()
    moved = msgspec.structs.replace(PACKAGE, suite="trixie-security")
    (built / "manifest.json").write_bytes(
        msgspec.json.encode(msgspec.structs.replace(LOCK, packages=(moved,)))
    )
    monkeypatch.setattr(base_trees, "build_tree", lambda *_: base_trees.Tree(LOCK, built))
    kept = base_trees.kept_tree(context.results[Machines].inventory, context.state, LOCK, print)
    base_trees.write_locks(context.state, {"x86_64": LOCK})
    assert kept.directory.exists()
    base_trees.write_locks(context.state, {"x86_64": msgspec.structs.replace(LOCK, packages=())})
    assert not kept.directory.exists()


def test_mirror_is_a_setting_of_the_admin_host(context):
    """Otherwise, `restore` and `rotate` would go back to the mirror of the last `up`."""
    path = context.results[Machines].inventory.path
    path.write_text(INVENTORY.replace("upstream", "upstream, debian_mirror: 'http://192.0.2.1/debian'"))
    applied.begin(context.state, load.load(path))
    assert "software.debian_mirror" not in applied.read(context.state).settings


def test_newer_build_is_locked_only_once_the_cluster_has_passed_its_checks(context, sent, monkeypatch):
    monkeypatch.setattr(base_trees, "kept_tree", lambda *_: None)
    newer = {
        "x86_64": msgspec.structs.replace(LOCK, packages=(msgspec.structs.replace(PACKAGE, version="2"),))
    }
    context.results.add(software.Changes(base_trees=newer))
    system_packages.install(context)
    assert sent and base_trees.read_locks(context.state) == {"x86_64": LOCK}
    system_packages.finish(context)
    assert base_trees.read_locks(context.state) == newer
