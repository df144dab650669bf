"""A VM that is recreated under its old name is a new machine, also in the state of an earlier release."""

import datetime
import json
from pathlib import Path
from typing import Any

import pytest

from kubeforge import errors, progress
from kubeforge.change.step import Context
from kubeforge.commands import new_machines
from kubeforge.inventory import clouds, load
from kubeforge.membership import credentials
from kubeforge.providers import interface
from kubeforge.providers.stacks import provider
from kubeforge.state import local as states
from kubeforge.workloads import drain
from tests.support.steps import run_step
from tests.unit.kubeforge.providers.stacks.fake_stack import Stack, ignore_progress, stack_provider
from tests.unit.kubeforge.providers.stacks.fake_stack import stack as stack


def identities(cluster: provider.StackProvider) -> dict[str, str]:
    return {machine.name: machine.identity for machine in cluster.describe()}


def remove_instance_ids(cluster: provider.StackProvider) -> None:
    path = clouds.outputs_file(cluster.state)
    outputs = json.loads(path.read_text())
    for machine in outputs["machines"]:
        del machine["instance_id"], machine["generation"]
    path.write_text(json.dumps(outputs))


@pytest.mark.parametrize("is_upgrade", [False, True], ids=["same-release", "upgrade"])
@pytest.mark.parametrize("fails_once", [False, True], ids=["at-once", "after-a-failure"])
@pytest.mark.parametrize("lost", [set(), {"work-1"}, {"cp2"}], ids=["none", "worker", "control-plane"])
def test_only_a_recreated_vm_loses_its_identity_host_key_and_membership(
    tmp_path: Path, stack: Stack, lost: set[str], is_upgrade: bool, fails_once: bool
) -> None:
    cluster = stack_provider(tmp_path, "gcp", 3, 1)
    cluster.ensure((), ignore_progress)
    clouds.mark_control_plane_joined(cluster.state)
    if is_upgrade:
        remove_instance_ids(cluster)
    before = identities(cluster)
    keys = {name: f"192.0.2.{stack.number(name)} ssh-ed25519 AAAA" for name in before}
    cluster.state.known_hosts.write_text("".join(f"{line}\n" for line in keys.values()))
    for name in lost:
        del stack.instance_ids[name]

    if fails_once:
        real_up = stack.up

        def up_and_fail(*arguments: Any, **options: Any) -> None:
            real_up(*arguments, **options)
            raise interface.ProvisionError("another resource failed")

        with pytest.MonkeyPatch.context() as patch, pytest.raises(interface.ProvisionError):
            patch.setattr(stack, "up", up_and_fail)
            cluster.ensure((), ignore_progress)
    cluster.ensure((), ignore_progress)

    after = identities(cluster)
    assert {name for name in before if before[name] != after[name]} == lost
    assert {name for name in keys if keys[name] not in cluster.state.known_hosts.read_text()} == lost
    outputs = clouds.read_outputs(cluster.state)
    assert outputs is not None
    assert {machine.name for machine in outputs.machines if machine.joined} == {"cp1", "cp2", "cp3"} - lost
    cluster.ensure((), ignore_progress)
    assert identities(cluster) == after


def test_old_node_is_deleted_and_revoked_once_although_the_first_up_failed(
    tmp_path: Path, stack: Stack, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "inventory.yml"
    cloud = {"region": "europe-west3", "project": "mine", "pools": [{"name": "work", "count": 2}]}
    path.write_text(json.dumps({"all": {"vars": {"kubeforge": {"provider": "gcp", "cloud": cloud}}}}))
    state = states.ClusterState.for_inventory(path, load.load(path).settings.name)
    now = datetime.datetime.now(datetime.UTC)
    context = Context(state=state, reporter=progress.SilentReporter(), now=now)
    revoked: list[str] = []
    deleted: list[str] = []
    monkeypatch.setattr(credentials, "revoke", lambda _, __, names, force: revoked.extend(names) or [])
    monkeypatch.setattr(drain, "delete_nodes", lambda _, names: deleted.extend(names))

    def up(*, can_log_in: bool = True, is_confirmed: bool = True) -> None:
        def log_in(arguments: Any, machine: str) -> None:
            if not can_log_in:
                raise interface.ProvisionError("SSH login failed")

        monkeypatch.setattr(provider, "wait_for_login", log_in)
        provided = run_step("provision", context, load.load(path))
        if is_confirmed:
            new_machines.forget_recreated(provided)

    up()
    del stack.instance_ids["work-1"]
    for _ in range(2):
        with pytest.raises(errors.ProvisionFailed, match="SSH login failed"):
            up(can_log_in=False)
    up(is_confirmed=False)
    assert revoked == deleted == []
    up()
    up()
    assert revoked == deleted == ["work-1"]
