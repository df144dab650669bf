"""Preflight refuses a runtime whose program is missing on a node that the runtime selects."""

import json
import subprocess
from contextlib import closing
from pathlib import Path
from typing import Any

import msgspec
import pytest

from kubeforge import errors
from kubeforge.inventory import load
from kubeforge.preflight import checks, facts, inspection, runtime_paths
from kubeforge.ssh import shell
from tests.support.ssh_server import SshServer

_GROUPS = {
    "control_plane": {"hosts": {"cp1": {"ansible_host": "192.0.2.11"}}},
    "workers": {
        "hosts": {
            "w1": {"ansible_host": "192.0.2.12", "kubeforge_node_labels": {"sandbox": "yes"}},
            "w2": {"ansible_host": "192.0.2.13"},
        }
    },
    "load_balancer": {"hosts": {"lb": {"ansible_host": "192.0.2.14"}}},
}


def _refused_machines(directory: Path, runtimes: dict[str, Any]) -> list[str]:
    """Runs the script's check on this computer, as if it were each of the machines."""
    path = directory / "cluster.yml"
    path.write_text(json.dumps({"all": {"vars": {"kubeforge": {"runtimes": runtimes}}, "children": _GROUPS}}))
    inventory = load.load(path)
    script = shell.render(facts.program_checks(runtime_paths.paths(inventory)))
    output = subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=True, timeout=30)
    machine_facts = facts.parse(f"arch=x86_64\n{output.stdout}")
    problems = checks.problems(inventory, {machine.name: machine_facts for machine in inventory.machines})
    return sorted(problem.partition(":")[0] for problem in problems if "runtimes." in problem)


@pytest.mark.parametrize(
    ("selector", "refused"),
    [
        ({}, ["cp1", "w1", "w2"]),
        ({"sandbox": "yes"}, ["w1"]),
        ({"sandbox": "yes", "kubernetes.io/arch": "arm64"}, []),
        (
            {"kubernetes.io/hostname": "w2", "kubernetes.io/arch": "amd64", "kubernetes.io/os": "linux"},
            ["w2"],
        ),
        ({"node-role.kubernetes.io/control-plane": ""}, ["cp1"]),
        ({"example.com/set-by-an-installer": "true"}, []),
    ],
)
def test_missing_path_is_refused_on_the_selected_nodes(
    tmp_path: Path, selector: dict[str, str], refused: list[str]
) -> None:
    runtime = {"path": str(tmp_path / "containerd-shim-runsc-v1"), "node_selector": selector}
    assert _refused_machines(tmp_path, {"gvisor": runtime}) == refused


def test_path_must_be_an_executable_file_and_is_not_read_by_the_shell(tmp_path: Path) -> None:
    program = tmp_path / "it's;$(false)*"
    runtimes = {"other": {"path": str(program), "node_selector": {"sandbox": "yes"}}}
    program.mkdir()
    assert _refused_machines(tmp_path, runtimes) == ["w1"]
    program.rmdir()
    program.touch(0o644)
    assert _refused_machines(tmp_path, runtimes) == ["w1"]
    program.chmod(0o755)
    assert _refused_machines(tmp_path, runtimes) == []


def test_programs_that_up_installs_need_not_exist_yet(tmp_path: Path) -> None:
    runtimes = {"crun": {}, "small": {"path": "/usr/bin/crun"}, "plain": {"path": str(tmp_path / "runc")}}
    assert _refused_machines(tmp_path, runtimes) == []


def test_preflight_stage_looks_for_the_path_over_ssh(tmp_path: Path) -> None:
    path, program = tmp_path / "cluster.yml", tmp_path / "runsc"
    variables = {"kubeforge": {"runtimes": {"gvisor": {"path": str(program)}}}}
    groups = {"control_plane": _GROUPS["control_plane"]}
    path.write_text(json.dumps({"all": {"vars": variables, "children": groups}}))
    inventory = load.load(path)
    with closing(SshServer({"PATH": "/usr/bin:/bin"})) as server:
        login = {"ansible_host": "127.0.0.1", "ansible_port": server.port, "ansible_password": "secret"}
        machine = msgspec.structs.replace(
            inventory.machines[0], address="127.0.0.1", variables={**login, "ansible_user": "root"}
        )
        inventory = msgspec.structs.replace(inventory, machines=(machine,))
        with pytest.raises(errors.MachineError) as raised:
            inspection.run(inventory, tmp_path / "known_hosts", lambda *_: None)
    assert any(f"cp1: runtimes.gvisor.path: {program} does not" in line for line in raised.value.problems)


_DEBIAN_13 = "os=debian\nos_version=13\n"


def _wasm_problems(directory: Path, runtime: dict[str, Any], found: facts.Facts) -> list[str]:
    path, variables = directory / "cluster.yml", {"kubeforge": {"runtimes": {"wasmtime": runtime}}}
    path.write_text(json.dumps({"all": {"vars": variables, "children": _GROUPS}}))
    inventory = load.load(path)
    assert runtime_paths.paths(inventory) == tuple(filter(None, [runtime.get("path")]))
    problems = checks.problems(inventory, {machine.name: found for machine in inventory.machines})
    return [problem for problem in problems if "runtimes.wasmtime" in problem]


@pytest.mark.parametrize(
    ("output", "is_bundled", "reason"),
    [
        (_DEBIAN_13, False, ""),
        ("os=debian\nos_version=\n", False, ""),
        ("os=debian\nos_version=12\n", False, "from Debian 13 or newer, and this is debian 12"),
        ("os=ubuntu\nos_version=24.04\n", False, "and this is ubuntu 24.04"),
        (_DEBIAN_13, True, "not among the bundled system packages"),
        (f"{_DEBIAN_13}hybrid_cgroups=hugetlb\n", False, "boot the machine with cgroup v2"),
    ],
)
def test_wasm_is_refused_on_selected_nodes_that_cannot_run_it(
    tmp_path: Path, output: str, is_bundled: bool, reason: str
) -> None:
    found = msgspec.structs.replace(facts.parse(output), uses_base_tree=is_bundled)
    problems = _wasm_problems(tmp_path, {}, found)
    assert [problem.partition(":")[0] for problem in problems] == (["cp1", "w1", "w2"] if reason else [])
    assert all(reason in problem for problem in problems)
    assert len(_wasm_problems(tmp_path, {"node_selector": {"sandbox": "yes"}}, found)) == bool(reason)
    assert not _wasm_problems(tmp_path, {"path": "/opt/containerd-shim-wasmtime-v1"}, found)


@pytest.mark.parametrize(("machine", "is_found"), [("w2", True), ("lb", False)])
def test_nvidia_runtime_counts_only_on_nodes(tmp_path: Path, machine: str, is_found: bool) -> None:
    path = tmp_path / "cluster.yml"
    path.write_text(json.dumps({"all": {"vars": {"kubeforge": {}}, "children": _GROUPS}}))
    inventory = load.load(path)
    found = {item.name: facts.Facts() for item in inventory.machines}
    found[machine] = facts.parse("nvidia_runtime=yes\n")
    assert runtime_paths.with_detected_runtimes(inventory, found).derived.has_nvidia_runtime is is_found
