"""How `kubeforge watch` follows an inventory, waits after failures, and becomes a service."""

import datetime
import os
import shlex
import subprocess
from pathlib import Path

import pytest

from kubeforge import errors
from kubeforge.inventory import load, members, pool_sizes
from kubeforge.pki import expiry_report
from kubeforge.state import local as states
from kubeforge.watch import certificate_expiry, git_checkout, observations, pools, unit
from kubeforge.watch.backoff import MAX_DELAY, MessageDeduplicator, RetrySchedule
from tests.unit.kubeforge.inventories import write


def test_backoff_doubles_until_success_resets_it() -> None:
    backoff = RetrySchedule()
    assert [backoff.record_failure("up", 0) for _ in range(8)] == [
        30,
        60,
        120,
        240,
        480,
        960,
        MAX_DELAY,
        MAX_DELAY,
    ]
    assert not backoff.can_retry("up", MAX_DELAY - 1)
    assert backoff.can_retry("up", MAX_DELAY) and backoff.can_retry("other", 0)
    backoff.record_success("up")
    assert backoff.record_failure("up", 0) == 30


def test_repeated_message_is_reported_again_only_after_change() -> None:
    deduplicator = MessageDeduplicator()
    assert [deduplicator.is_new_message("api", text) for text in ("away", "away", "", "away")] == [
        True,
        False,
        True,
        True,
    ]


def run_git(directory: Path, *arguments: str) -> None:
    identity = ("-c", "user.name=a", "-c", "user.email=a@example.com", "-c", "init.defaultBranch=main")
    environment = {"PATH": os.environ["PATH"], "HOME": str(directory), "GIT_CONFIG_NOSYSTEM": "1"}
    subprocess.run(
        ["git", "-C", str(directory), *identity, *arguments], check=True, capture_output=True, env=environment
    )


def test_git_checkout_with_upstream_branch_is_pulled(tmp_path: Path) -> None:
    origin, clone = tmp_path / "origin", tmp_path / "here"
    origin.mkdir()
    (origin / "inventory.yml").write_text("one")
    run_git(origin, "init")
    run_git(origin, "add", ".")
    run_git(origin, "commit", "-m", "one")
    run_git(tmp_path, "clone", str(origin), str(clone))
    assert git_checkout.has_upstream(clone / "inventory.yml")
    assert not git_checkout.has_upstream(origin / "inventory.yml")
    (origin / "inventory.yml").write_text("two")
    run_git(origin, "commit", "-am", "two")
    git_checkout.pull(clone / "inventory.yml")
    assert (clone / "inventory.yml").read_text() == "two"
    (origin / "inventory.yml").write_text("three")
    run_git(origin, "commit", "-am", "three")
    (clone / "inventory.yml").write_text("mine")
    with pytest.raises(errors.ConfigError, match="git pull"):
        git_checkout.pull(clone / "inventory.yml")
    assert (clone / "inventory.yml").read_text() == "mine"


def test_inventory_outside_git_checkout_has_no_upstream(tmp_path: Path) -> None:
    (tmp_path / "inventory.yml").touch()
    assert not git_checkout.has_upstream(tmp_path / "inventory.yml")


def test_special_characters_are_escaped_in_systemd_unit(tmp_path: Path) -> None:
    path = '/srv/100% $HOME "mine" \\ x.yml'
    text = unit.write("test", ["python", "-i", path], {"HOME": "/a b%$c"}, tmp_path).read_text()
    assert f'"/srv/100%% $$HOME {chr(92)}"mine{chr(92)}" {chr(92) * 2} x.yml"' in text
    assert 'Environment="HOME=/a b%%$c"\n' in text
    line = next(line for line in text.splitlines() if line.startswith("ExecStart="))
    unescaped = line.removeprefix("ExecStart=").replace("%%", "%").replace("$$", "$")
    assert shlex.split(unescaped) == ["/usr/bin/env", "python", "-i", path]


def test_systemd_unit_argument_with_line_break_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(errors.ConfigError, match="cannot be used in a systemd unit"):
        unit.write("test", ["python", "a\n[Service]\nExecStart=b"], {}, tmp_path)
    assert not list(tmp_path.iterdir())


LOCAL = """provider: local
local:
  pools: [{name: burst, count: 1, max: 3, size: 'cpu=1,memory=1Gi'}, {name: fixed, count: 1}]"""
HOSTS = "control_plane: {hosts: {cp1: {ansible_host: 10.77.0.11}}}"


def test_autoscaler_gets_pools_with_maximum_and_their_next_machines(tmp_path: Path) -> None:
    inventory = load.load(write(tmp_path, LOCAL, HOSTS))
    state = states.ClusterState.for_inventory(inventory.path, "test")
    members.record_members(state, inventory)
    (pool,) = pools.describe_pools(inventory, state, paused=())
    assert (pool.name, pool.min, pool.max, pool.nodes) == ("burst", 0, 3, ("burst-1",))
    assert [machine.name for machine in pool.coming] == ["burst-2", "burst-3"]
    assert pool.allocatable["cpu"] == "1"


def test_planned_cloud_machines_have_zone_labels(tmp_path: Path) -> None:
    path = tmp_path / "my.yml"
    cloud = "{region: westeurope, pools: [{name: burst, count: 1, max: 3}]}"
    path.write_text(f"all: {{vars: {{kubeforge: {{name: test, provider: azure, cloud: {cloud}}}}}}}")
    inventory = load.load(path)
    (pool,) = pools.describe_pools(
        inventory, states.ClusterState.for_inventory(path, "test"), paused=["burst"]
    )
    assert pool.paused
    assert [machine.labels["topology.kubernetes.io/zone"] for machine in pool.coming] == [
        "westeurope-2",
        "westeurope-3",
    ]


def test_deleted_cloud_machine_is_distinguished_from_unhealthy_one(tmp_path: Path) -> None:
    path = tmp_path / "my.yml"
    path.write_text("all: {vars: {kubeforge: {name: test, provider: azure, cloud: {region: westeurope}}}}")
    inventory = load.load(path)
    state = states.ClusterState.for_inventory(path, "test")
    members.record_members(state, inventory)
    nodes = {machine.name: True for machine in inventory.cluster} | {"default-1": False}
    del nodes["default-2"]
    observed = {machine.name: machine for machine in observations.machines_now(inventory, state, nodes)}
    assert (observed["default-1"].runs, observed["default-1"].ready) == (None, False)
    assert (observed["default-2"].runs, observed["default-2"].exists) == (False, False)
    assert not any(machine.is_down for machine in observations.machines_now(inventory, state, None))


def test_unrenewed_certificates_are_overdue_and_expiring_cas_are_named() -> None:
    now, day = datetime.datetime(2026, 12, 20, tzinfo=datetime.UTC), datetime.timedelta(days=1)
    expiries = [
        expiry_report.Expiry(now + 29 * day, "a"),
        expiry_report.Expiry(now + 27 * day, "b"),
        expiry_report.Expiry(now + 1 * day, "kubelet", renewed=True),
        expiry_report.Expiry(now + 100 * day, "ca", authority=True),
        expiry_report.Expiry(now + 3000 * day, "other ca", authority=True),
    ]
    assert certificate_expiry.find_overdue_certificates(expiries, now, 30 * day) == (
        ["b"],
        ["ca expires on 2027-03-30"],
    )


def test_autoscaler_decision_is_saved_and_used_by_next_inventory_load(tmp_path: Path) -> None:
    path = write(tmp_path, LOCAL, HOSTS)
    inventory = load.load(path)
    state = states.ClusterState.for_inventory(inventory.path, "test")
    pool_sizes.write(state, pools.pool_size_records(inventory, {}, (), sizes={"burst": 3}))
    grown = load.load(path)
    assert pools.node_names(grown, "burst") == ("burst-1", "burst-2", "burst-3")
    members.record_members(state, grown)
    pool_sizes.write(
        state,
        pools.pool_size_records(grown, pool_sizes.read(state), members.read(state), removed=["burst-1"]),
    )
    shrunk = load.load(path)
    assert pools.node_names(shrunk, "burst") == ("burst-2", "burst-3")
    assert pools.node_names(shrunk, "fixed") == ("fixed-1",)
    pool_sizes.write(
        state,
        pools.pool_size_records(shrunk, pool_sizes.read(state), members.read(state), replaced=["burst-2"]),
    )
    assert pools.node_names(load.load(path), "burst") == ("burst-3", "burst-4")
