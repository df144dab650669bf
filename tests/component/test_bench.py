"""`make bench` at its smallest scale. No figure is compared with a limit."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

SCRIPT = Path(__file__).parents[2] / "benchmarks/compare.py"


def compare(*arguments, **options):
    command = [sys.executable, SCRIPT, "--scale=0.01", *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=900, **options)


def test_a_missing_peer_fails_the_run_but_keeps_the_other_figures(tmp_path):
    file = tmp_path / "results.json"
    ours = {"dns/first": 1e-5, "dns/repeated": 2e-5, "dns/memory": 30}
    peer = {"dns/first": 8e-5, "dns/repeated": 1e-5, "dns/memory": 100, "scheduling/bind": 1}
    file.write_text(json.dumps({"ours": ours, "peer": peer}))
    (tmp_path / "env").symlink_to("/usr/bin/env")
    # Our own kube-scheduler is on this PATH, and must not be taken for the peer.
    path = f"{Path(sys.executable).parent}:{tmp_path}"
    done = compare("--rows=scheduling/bind", f"--update={file}", env={"PATH": path})
    assert done.returncode == 1 and "scheduling (peer) is incomplete: kube-scheduler was not" in done.stdout
    assert "| DNS | Repeated query | 20 µs | 10 µs | **2.00** |" in done.stdout
    assert "mean of 2 CPU rows** | | | **0.50** |" in done.stdout
    assert "mean of 1 memory rows** | | | **0.30** |" in done.stdout
    assert json.loads(file.read_text())["ours"]["scheduling/bind"] > 0


def test_a_misspelled_row_is_rejected():
    done = compare("--rows", "api", "dsn")
    assert done.returncode == 2 and "No row matches 'dsn'" in done.stderr


@pytest.mark.tier3
def test_every_row_can_be_measured_on_our_services(tmp_path):
    done = compare("--only=ours", f"--out={tmp_path / 'results.json'}")
    assert done.returncode == 0, done.stderr
    rows = {line.split()[0] for line in compare("--list").stdout.splitlines()}
    figures = json.loads((tmp_path / "results.json").read_text())["ours"]
    assert figures.keys() == rows and all(figures.values())
