"""Tests the drift check on the admin host. The cluster tests cover what it finds on machines."""

import socket
import subprocess
import sys

# Ansible's import hooks stay installed, so this needs its own process.
SCRIPT = """
import sys
from pathlib import Path
from kubeforge.inventory import load
from kubeforge.stages.converge import records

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
