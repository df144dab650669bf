"""Which machines a cloud provider deletes, and what `down` leaves. The engine only records calls."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import paramiko
import pytest

from kubeforge.providers import interface
from kubeforge.providers.stacks import automation, interrupted_runs
from kubeforge.pulumi.gcp import stack as gcp
from kubeforge.state import local as states
from tests.unit.kubeforge.providers.stacks.fake_stack import Stack, ignore_progress, stack_provider
from tests.unit.kubeforge.providers.stacks.fake_stack import stack as stack


def test_control_plane_machines_are_deleted_only_by_name_unlike_workers(tmp_path: Path, stack: Stack) -> None:
    stack_provider(tmp_path, "gcp", 3, 2).ensure((), ignore_progress)
    smaller = stack_provider(tmp_path, "gcp", 1, 1)
    assert {machine.name for machine in smaller.describe() if machine.leaving} == {"cp2", "cp3", "work-2"}
    stack.runs.clear()
    smaller.delete_machines(ignore_progress, ["cp3"])
    smaller.delete_machines(ignore_progress)
    smaller.delete_machines(ignore_progress)
    assert [(set(names), release) for names, release in stack.runs] == [
        ({"cp1", "cp2", "work-1", "work-2"}, [(gcp.INSTANCE, "prod-cp3")]),
        ({"cp1", "cp2", "work-1"}, [(gcp.INSTANCE, "prod-work-2")]),
    ]


def test_azure_resource_group_with_disks_is_kept_when_down_is_rerun(
    tmp_path: Path, stack: Stack, monkeypatch: pytest.MonkeyPatch
) -> None:
    instance = stack_provider(tmp_path, "azure", 1, 1)
    states.write_atomic(instance.directory / "passphrase", "secret")
    with monkeypatch.context() as patch, pytest.raises(interface.ProvisionError):
        patch.setattr(Stack, "destroy", _raise_provision_error)
        instance.destroy(ignore_progress, disks_stay=True)
    instance.destroy(ignore_progress)
    assert stack.runs == [("azure-native:resources:ResourceGroup",)]
    assert not instance.exists()


def _raise_provision_error(*_: Any, **__: Any) -> None:
    raise interface.ProvisionError("the cloud does not answer")


def test_retain_on_delete_marks_only_resources_of_given_type() -> None:
    group, machine = {"type": "a:Group", "urn": "g"}, {"type": "a:Machine", "urn": "m"}
    updated = interrupted_runs.retain_on_delete({"resources": [group, machine]}, "a:Group")
    assert updated["resources"] == [{**group, "retainOnDelete": True}, machine]


def test_only_host_keys_of_new_and_deleted_machines_are_dropped(tmp_path: Path, stack: Stack) -> None:
    instance = stack_provider(tmp_path, "gcp", 1, 2)
    hybrid = "198.51.100.7 ssh-ed25519 A\n[edge.example]:2222 ssh-ed25519 B\n"
    kept_line, dropped_line = (
        f"10.80.128.{stack.number(name)} ssh-ed25519 C\n" for name in ("work-1", "work-2")
    )
    states.write_atomic(instance.state.known_hosts, hybrid + kept_line)
    instance.ensure((), ignore_progress)
    assert instance.state.known_hosts.read_text() == hybrid
    states.write_atomic(instance.state.known_hosts, hybrid + kept_line + dropped_line)
    stack_provider(tmp_path, "gcp", 1, 1).delete_machines(ignore_progress)
    assert instance.state.known_hosts.read_text() == hybrid + kept_line


def test_stack_update_returns_its_changes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def run(watch: Any, action: Any) -> Any:
        watch.changes.append(("create", "a:Machine", "cp1"))
        return SimpleNamespace(outputs={automation.OUTPUT: SimpleNamespace(value={})})

    pulumi_stack = automation.Stack("prod", tmp_path, backend="", configuration={}, program=dict)
    monkeypatch.setattr(pulumi_stack, "_run", run)
    assert pulumi_stack.up(lambda *_: None).changes == (("create", "a:Machine", "cp1"),)


def test_hashed_host_keys_of_remaining_machines_are_kept(tmp_path, stack):
    """Debian's and Ubuntu's ssh hash the names that they save."""
    instance = stack_provider(tmp_path, "gcp", 1, 2)
    instance.ensure((), ignore_progress)
    file = instance.state.known_hosts
    kept_line, dropped_line = (
        paramiko.HostKeys.hash_host(f"10.80.128.{stack.number(name)}") + " ssh-ed25519 A\n"
        for name in ("work-1", "work-2")
    )
    unrelated = "# comment\n\n|1|damaged|x key\n"
    file.write_text(unrelated + kept_line + dropped_line)
    stack_provider(tmp_path, "gcp", 1, 1).delete_machines(ignore_progress)
    assert file.read_text() == unrelated + kept_line


@pytest.mark.parametrize(
    ("file", "is_found"),
    [("prod.json.gz", True), ("prod.json.zst", True), ("prod.json.bak", False)],
)
def test_state_that_pulumi_has_compressed_is_found(tmp_path, monkeypatch, file, is_found):
    def find_engine():
        raise LookupError("the engine would start")

    monkeypatch.setattr(automation, "find_engine", find_engine)
    (tmp_path / "backend/.pulumi/stacks/kubeforge").mkdir(parents=True)
    (tmp_path / "backend/.pulumi/stacks/kubeforge" / file).touch()
    expected = automation.state_checks.Expectation(has_machines=True)
    stack = automation.Stack("prod", tmp_path, backend="", configuration={}, program=dict, expected=expected)
    with pytest.raises(LookupError if is_found else automation.interface.ProvisionError):
        stack.destroy(lambda *_: None)
