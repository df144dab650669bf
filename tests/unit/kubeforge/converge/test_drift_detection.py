"""Tests the drift check on the admin host. The cluster tests cover what it finds on machines."""

import socket
import subprocess
import sys

import msgspec

from kubeforge.converge import records
from kubeforge.state import local as states

# Ansible's import hooks stay installed, so this needs its own process.
SCRIPT = """
import sys
from pathlib import Path
from kubeforge.inventory import load
from kubeforge.converge import records

(machine,) = load.load(Path(sys.argv[1])).cluster
assert "ansible.plugins.loader" in sys.modules
print(records.detect_drift(records.Record(inputs={}, calls=[]), machine, Path(sys.argv[2])))
"""


def test_drift_check_runs_after_ansible_has_read_the_inventory(tmp_path):
    inventory = tmp_path / "hosts.ini"
    with socket.socket() as closed_port:
        closed_port.bind(("127.0.0.1", 0))
        port = closed_port.getsockname()[1]
        inventory.write_text(f"[control_plane]\ncp1 ansible_host=127.0.0.1 ansible_port={port} ip=10.0.0.1\n")
        command = [sys.executable, "-c", SCRIPT, inventory, tmp_path / "known_hosts"]
        result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)
    assert result.returncode == 0, result.stderr
    assert str(port) in result.stdout


def test_run_of_some_roles_keeps_the_records_of_the_playbook_tasks_that_it_skips(tmp_path):
    state, log = states.ClusterState(tmp_path / "state"), tmp_path / "calls"

    def save(run, roles, *tasks):
        calls = [records.Call(role=role, task=task, programs=(), params={"run": run}) for role, task in tasks]
        log.write_bytes(msgspec.json.Encoder().encode_lines(calls))
        records.save(state, "w1", {}, log, roles)
        return sorted((call.task, call.params["run"]) for call in records.read(state, "w1").calls)

    wait, binaries = ("", "Wait"), ("", "Install upstream's binaries")
    save(1, None, binaries, ("kubelet", "Old"), ("cni", "Copy"), wait)
    assert save(2, {"kubelet"}, ("kubelet", "New"), wait) == [
        ("Copy", 1),
        ("Install upstream's binaries", 1),
        ("New", 2),
        ("Wait", 2),
    ]
    assert save(3, None, wait) == [("Wait", 3)]
