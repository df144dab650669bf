"""Benchmarks at their smallest scale. No figure is compared with a limit."""

import json
import runpy
import subprocess
import sys
from pathlib import Path

import pytest
import typer

from kubeforge.cli import main

SCRIPT = Path(__file__).parents[2] / "benchmarks/compare.py"


def run_benchmark_comparison(*arguments, **options):
    command = [sys.executable, SCRIPT, "--scale=0.01", "--runs=1", *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=900, **options)


def test_benchmark_with_missing_peer_fails_but_keeps_other_results(tmp_path):
    file = tmp_path / "results.json"
    our_results = {"dns/first": 1e-5, "dns/repeated": 2e-5, "dns/memory": 30}
    peer = {"dns/first": 8e-5, "dns/repeated": 1e-5, "dns/memory": 100, "scheduling/bind": 1}
    file.write_text(json.dumps({"ours": our_results, "peer": peer}))
    (tmp_path / "env").symlink_to("/usr/bin/env")
    # Our own kube-scheduler is on this PATH, and must not be taken for the peer.
    path = f"{Path(sys.executable).parent}:{tmp_path}"
    result = run_benchmark_comparison("--rows=scheduling/bind", f"--update={file}", env={"PATH": path})
    assert (
        result.returncode == 1 and "scheduling (peer) is incomplete: kube-scheduler was not" in result.stdout
    )
    assert "| DNS | Repeated query | 20 µs | 10 µs | **2.00** |" in result.stdout
    assert "mean of 2 CPU rows** | | | **0.50** |" in result.stdout
    assert "mean of 1 memory rows** | | | **0.30** |" in result.stdout
    assert json.loads(file.read_text())["ours"]["scheduling/bind"] > 0


def test_benchmark_of_commands_accounts_for_every_command(monkeypatch):
    monkeypatch.syspath_prepend(SCRIPT.parent)
    from command_timing import table

    commands = {
        f"{name} {subcommand}".strip()
        for name, command in typer.main.get_group(main.build_app()).commands.items()
        for subcommand in getattr(command, "commands", [""])
        if not command.hidden
    }
    not_timed = {name for name in table.NOT_TIMED if "--" not in name}
    assert {row.command for row in table.ROWS.values()} ^ not_timed == commands


def test_benchmark_prints_the_mean_of_the_api_servers_rows(tmp_path):
    file = tmp_path / "results.json"
    ours = {"api/tls": 1, "writes/lease": 1, "dns/first": 1}
    file.write_text(json.dumps({"ours": ours, "peer": {"api/tls": 2, "writes/lease": 8, "dns/first": 0.5}}))
    result = run_benchmark_comparison("--rows=scheduling/bind", "--only=peer", f"--update={file}", env={})
    assert "| **API server** | **Geometric mean of 2 CPU rows** | | | **0.25** |" in result.stdout
    assert "| **All** | **Geometric mean of 3 CPU rows** | | | **0.50** |" in result.stdout


def test_bench_rejects_unknown_row_name():
    result = run_benchmark_comparison("--rows", "api", "dsn")
    assert result.returncode == 2 and "No row matches 'dsn'" in result.stderr


def test_soak_counts_only_changes_that_watchers_receive():
    options = ("--start=sqlite", "--pods=200", "--watchers=2", "--minutes=0.02")
    result = subprocess.run(
        [sys.executable, SCRIPT.with_name("soak.py"), *options], capture_output=True, text=True, timeout=900
    )
    assert result.returncode == 0, result.stderr
    assert " events=0 " not in result.stdout
    assert " watchers_that_differ=0 " in result.stdout


@pytest.mark.tier3
def test_benchmark_reports_result_for_every_row(tmp_path):
    result = run_benchmark_comparison("--only=ours", f"--out={tmp_path / 'results.json'}")
    assert result.returncode == 0, result.stderr
    rows = {line.split()[0] for line in run_benchmark_comparison("--list").stdout.splitlines()}
    results = json.loads((tmp_path / "results.json").read_text())["ours"]
    assert results.keys() == rows and all(results.values())


def test_kwok_benchmark_rejects_a_size_that_the_density_test_cannot_divide():
    command = [
        sys.executable,
        SCRIPT.with_name("kwok.py"),
        "--density-test=.",
        "--kwok-stages=.",
        "--nodes=150",
    ]
    result = subprocess.run(command, capture_output=True, text=True, timeout=900)
    assert result.returncode == 2 and "--nodes takes multiples of 100" in result.stderr


def test_kwok_benchmark_computes_p99_from_the_calls_during_the_test():
    slos = runpy.run_path(str(SCRIPT.with_name("density") / "slos.py"))

    def metrics(*counts):
        return "\n".join(
            "apiserver_request_sli_duration_seconds_bucket"
            f'{{verb="{verb}",resource="pods",subresource="",scope="{scope}",le="{bound}"}} {count}'
            for verb, scope in (("POST", "resource"), ("LIST", "cluster"), ("WATCH", "cluster"))
            for bound, count in zip(("1", "2", "+Inf"), counts, strict=True)
        )

    calls = slos["calls_between"](metrics(900, 900, 900), metrics(998, 1000, 1000))
    results = {str(call): (slos["p99"]([buckets]), call.limit) for call, buckets in calls.items()}
    assert results == {"POST pods": (1.5, 1), "LIST pods": (1.5, 30)}


@pytest.mark.parametrize(
    ("limit", "sizes"),
    [
        (0, [1000, 500, 200, 100]),
        (750, [1000, 500, 700, 800]),
        (2600, [1000, 2000, 4000, 3000, 2500]),
        (9000, [1000, 2000, 4000, 5000]),
    ],
)
def test_kwok_benchmark_doubles_and_then_bisects_the_size(limit, sizes):
    next_size = runpy.run_path(str(SCRIPT.with_name("density") / "search.py"))["next_size"]
    holds = {}
    for size, following in zip(sizes, [*sizes[1:], None], strict=True):
        holds[size] = size <= limit
        assert next_size(holds, 100, 5000) == following
