"""Changes to the CPU and memory managers remove their state files, also when they are reverted."""

import base64
import json
from pathlib import Path
from typing import Any

import pytest
import yaml
from ansible_collections.kubeforge.machine.plugins.remote import (
    command,
    kubelet_state,
    rollout,
    systemd,
    undo,
)
from ansible_collections.kubeforge.machine.plugins.remote import files as files_program

STATIC = {"cpuManagerPolicy": "static", "reservedSystemCPUs": "0"}
PINNED = {"memoryManagerPolicy": "Static", "reservedMemory": [{"numaNode": 0, "limits": {"memory": "1Gi"}}]}


@pytest.fixture(autouse=True)
def machine_paths(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kubelet_state, "ROOT", str(tmp_path))
    monkeypatch.setattr(kubelet_state, "CONFIG", str(tmp_path / "config.yaml"))
    monkeypatch.setattr(command, "UNITS", str(tmp_path))
    monkeypatch.setattr(undo, "ROOT", str(tmp_path / "undo"))


@pytest.mark.parametrize(
    ("old", "new", "flag", "managers"),
    [
        ({}, STATIC, "", ["cpu"]),
        (STATIC, {}, "", ["cpu"]),
        (STATIC, STATIC | {"reservedSystemCPUs": "1"}, "", ["cpu"]),
        (STATIC, STATIC | {"cpuManagerPolicyOptions": {"strict-cpu-reservation": "true"}}, "", ["cpu"]),
        (STATIC, STATIC | {"maxPods": 50, "kubeReserved": {"memory": "1Gi"}}, "", []),
        ({"cpuManagerPolicy": "static"}, {"cpuManagerPolicy": "static"}, "--kube-reserved=cpu=2", ["cpu"]),
        ({}, {"cpuManagerPolicy": "none", "reservedSystemCPUs": "1"}, "", []),
        (STATIC, STATIC, "--cpu-manager-policy=none", ["cpu"]),
        (PINNED, PINNED | {"reservedMemory": [{"numaNode": 0, "limits": {"memory": "2Gi"}}]}, "", ["memory"]),
        (STATIC | PINNED, {}, "", ["cpu", "memory"]),
    ],
)
def test_only_settings_that_a_state_file_depends_on_outdate_it(
    tmp_path: Path, old: dict[str, Any], new: dict[str, Any], flag: str, managers: list[str]
) -> None:
    (tmp_path / "config.yaml").write_text(yaml.safe_dump(old))
    (tmp_path / "kubelet.service").write_text("ExecStart=/kubelet\n")
    texts = {"config.yaml": yaml.safe_dump(new), "kubelet.service": f"ExecStart=/kubelet {flag}\n"}
    files = [
        {"dest": str(tmp_path / name), "content": base64.b64encode(text.encode())}
        for name, text in texts.items()
    ]
    assert kubelet_state.outdated_files(files) == [f"{tmp_path}/{name}_manager_state" for name in managers]


@pytest.mark.parametrize(("entries", "drains"), [({}, False), ({"uid": {"main": "1"}}, True)])
def test_plan_announces_a_drain_only_for_a_node_with_assignments(
    tmp_path: Path, entries: dict[str, Any], drains: bool
) -> None:
    path = tmp_path / "cpu_manager_state"
    path.write_text(json.dumps({"policyName": "static", "entries": entries}))
    lines = kubelet_state.describe_removal([str(path)])
    assert [line.split()[0] for line in lines] == ["drain"] * drains + ["remove"]


@pytest.mark.parametrize(
    ("new", "drains"), [("unix:///run/crio.sock", True), ("unix:///run//old.sock", False)]
)
def test_another_runtime_needs_a_drain_and_leaves_the_old_endpoint_for_the_unit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, new: str, drains: bool
) -> None:
    monkeypatch.setattr(kubelet_state, "RUNTIME_RECORD", str(record := tmp_path / "runtime"))
    monkeypatch.setattr(files_program.health, "is_working", lambda *_: True)
    monkeypatch.setattr(files_program, "affected_units", lambda params: ["kubelet"])
    monkeypatch.setattr(files_program, "apply_file_changes", lambda *_: {"changed": True})
    monkeypatch.setattr(files_program, "_repair_unit_files", lambda *_: {})
    (tmp_path / "config.yaml").write_text("containerRuntimeEndpoint: unix:///run/old.sock\n")
    (tmp_path / "kubelet.service").write_text("ExecStart=/kubelet\n")
    texts = {"config.yaml": f"containerRuntimeEndpoint: {new}\n", "kubelet.service": "ExecStart=/kubelet\n"}
    files = [
        {"dest": str(tmp_path / name), "content": base64.b64encode(text.encode())}
        for name, text in texts.items()
    ]
    assert files_program.run({"files": files, "rollout": {"step": "hold"}}, False)["drain"] == drains
    assert (record.read_text() if record.exists() else "") == "unix:///run/old.sock" * drains


def test_revert_removes_the_state_of_the_new_settings_while_the_kubelet_is_stopped(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path, calls = tmp_path / "cpu_manager_state", []
    monkeypatch.setattr(systemd, "systemctl", lambda verb, *_: calls.append((verb, path.exists())))
    kubelet_state.record([str(path)])
    undo.record_unit("kubelet", "restart")
    path.write_text("{}")
    rollout.revert(None)
    assert calls == [("stop", True), ("reset-failed", False), ("restart", False)]
