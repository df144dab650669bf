"""Runs ClusterLoader2's density test on KWOK's nodes, against our whole control plane and upstream's.

    python benchmarks/kwok.py --programs /opt/upstream/bin --nodes 1000 2000 \\
        --density-test perf-tests/clusterloader2/testing/density --kwok-stages kwok/kustomize/stage

It needs kwok, clusterloader, etcd 3.5.13 or newer, and upstream's three components. All share this machine.
Each size gets a new cluster, and a side stops at the first size at which it misses an SLO: a p99 of 1 s for
each kind of single-object call, of 30 s for lists and of 5 s for pod startup, and no node becomes NotReady.
Upstream relies on its clients' rate limits to avoid overload, so after a miss it first tries the next of
--client-qps. With --search, each side then doubles or bisects its size until its limit is known to within
25 %, or --minutes are over. The exit code is 1 if a run ended without a verdict.
"""

import argparse
import compileall
import dataclasses
import json
import math
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import compare
import measure
from comparison.side import Failure
from density import clusterloader, processes, search, trial

TITLES = {"ours": "KubeForge", "peer": "Upstream"}
#: With an older etcd, upstream's API server cannot serve consistent lists from its cache.
OLDEST_ETCD = (3, 5, 13)
#: Each node gets a /24 of 10.128.0.0/9.
MAX_NODES = 32_700


def format_figure(value: float | None) -> str:
    return "-" if value is None else f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def render_table(nodes: int, results: dict[str, trial.Result]) -> Iterator[str]:
    yield f"| {nodes:,} nodes | KubeForge | Upstream | Ratio |"
    yield "| --- | --- | --- | --- |"
    for row in dict.fromkeys(row for result in results.values() for row in result.figures):
        ours, peer = (results[side].figures.get(row) if side in results else None for side in TITLES)
        ratio = f"{ours / peer:.2f}" if ours and peer else "-"
        yield f"| {row} | {format_figure(ours)} | {format_figure(peer)} | {ratio} |"
    verdicts = (results[side].verdict.splitlines()[0] if side in results else "-" for side in TITLES)
    yield f"| SLOs | {' | '.join(verdicts)} | |"


def print_table(nodes: int, results: dict[str, dict[int, trial.Result]]) -> None:
    if measured := {side: runs[nodes] for side, runs in results.items() if nodes in runs}:
        print("", *render_table(nodes, measured), "", sep="\n", flush=True)


def describe_largest_size(results: dict[int, trial.Result]) -> str:
    """Summarizes one side. Without a miss, its largest size is only a lower bound."""
    largest = max((nodes for nodes, result in results.items() if result.holds), default=0)
    missed = [nodes for nodes, result in results.items() if result.misses]
    held = f"met the SLOs with {largest:,} nodes" if largest else "met the SLOs at no size"
    return held + (f", and missed them with {min(missed):,}." if missed else ". Its limit was not found.")


def check_programs(options: argparse.Namespace) -> dict[str, str]:
    """Returns the programs' versions, and puts etcd on PATH. Raises: Failure if one is missing or too old."""
    compare.find_peer_binary("clusterloader", options.programs)
    versions = {}
    for name in ("etcd", "kwok", *(() if options.only == "ours" else processes.COMPONENTS[1:])):
        command = [compare.find_peer_binary(name, options.programs), "--version"]
        versions[name] = subprocess.check_output(command, text=True).splitlines()[0]
    if tuple(map(int, re.findall(r"\d+", versions["etcd"]))) < OLDEST_ETCD:
        raise Failure(f"{versions['etcd']} is too old. Add the directory of a newer one to --programs.")
    etcd = Path(compare.find_peer_binary("etcd", options.programs))
    os.environ["PATH"] = f"{etcd.parent}{os.pathsep}{os.environ['PATH']}"
    return versions


def parse_options() -> argparse.Namespace:
    def absolute(text: str) -> Path:
        return Path(text).absolute()

    parser = measure.build_argument_parser(__doc__)
    add = parser.add_argument
    add("--programs", nargs="*", type=absolute, default=[], help="programs or directories to try before PATH")
    add("--density-test", type=absolute, required=True, help="ClusterLoader2's directory testing/density")
    add("--kwok-stages", type=absolute, required=True, help="KWOK's directory kustomize/stage")
    add("--nodes", nargs="+", type=int, default=[1000], help="cluster sizes, in multiples of 100")
    add("--search", action="store_true", help="after --nodes, search for each side's largest size")
    add("--pods-per-node", type=int, default=30, help="default: 30, as in the test")
    add(
        "--latency-pods",
        type=int,
        default=0,
        help="default: one for each node and at least 500, as in the test",
    )
    add("--keep-pods", action="store_true", help="skip the steps that delete the pods")
    add(
        "--client-qps", nargs="+", type=int, default=[2000, 100, 20], help="upstream's rate limits; see above"
    )
    add("--minutes", type=float, default=math.inf, help="time limit for all runs together")
    add("--run-minutes", type=float, default=60, help="time limit for one side at one size")
    add("--only", choices=TITLES, help="measure only this side")
    add("--source", type=absolute, default=measure.ROOT, help="measure this checkout of KubeForge")
    add("--logs", type=absolute, help="keep the logs and ClusterLoader2's reports in this new directory")
    add("--profile", action="store_true", help="add py-spy's stacks of our components to --logs")
    options = parser.parse_args()
    if any(
        not 0 < nodes <= MAX_NODES or nodes % clusterloader.NODES_PER_NAMESPACE for nodes in options.nodes
    ):
        parser.error(f"--nodes takes multiples of 100, up to {MAX_NODES}.")
    if not 1 <= options.pods_per_node <= 100 or options.latency_pods < 0:
        parser.error("--pods-per-node must be between 1 and 100, and --latency-pods must not be negative.")
    if options.logs.exists() if options.logs else options.profile:
        parser.error("--logs must name a new directory, and --profile requires it.")
    if options.profile and not processes.PY_SPY.exists():
        parser.error("--profile needs py-spy in this virtual environment.")
    stages = (options.kwok_stages / stage for stage in processes.KWOK_STAGES)
    for path in (options.density_test / "config.yaml", *stages, options.source / "control_plane"):
        if not path.exists():
            parser.error(f"{path} does not exist.")
    return options


def run_trial(setup: processes.Setup, options: argparse.Namespace, end: float) -> trial.Result:
    began = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="bench-") as scratch:
        directory = (options.logs or Path(scratch)) / "-".join(map(str, setup))
        directory.mkdir(parents=True)
        result = trial.run(setup, options, directory, min(end, began + 60 * options.run_minutes))
    seconds = time.monotonic() - began
    print(f"{TITLES[setup.side]}, {setup.nodes:,} nodes, {seconds:.0f} s: SLOs {result.verdict}", flush=True)
    return result


def plan_runs(
    results: dict[str, dict[int, trial.Result]], options: argparse.Namespace
) -> Iterator[tuple[str, int]]:
    """Yields the side and size of each run. The sides take turns, and the caller adds to ``results``."""
    for nodes in sorted(set(options.nodes)):
        for side, runs in results.items():
            if all(result.holds for result in runs.values()):
                yield side, nodes
    searching = list(results) if options.search else []
    while searching:
        side = searching.pop(0)
        holds = {nodes: result.holds for nodes, result in results[side].items()}
        size = search.next_size(holds, clusterloader.NODES_PER_NAMESPACE, MAX_NODES)
        if size and not any(result.unfinished for result in results[side].values()):
            yield side, size
            searching.append(side)


def main() -> int:
    options = parse_options()
    try:
        conditions = {**measure.describe_machine(), **check_programs(options)}
    except Failure as error:
        sys.exit(str(error))
    for name in ("pods_per_node", "latency_pods", "keep_pods", "client_qps"):
        conditions[name] = getattr(options, name)
    print(*(f"{name}: {value}" for name, value in conditions.items()), sep="\n", flush=True)
    compileall.compile_dir(options.source / "control_plane", quiet=1)
    end = time.monotonic() + 60 * options.minutes
    results: dict[str, dict[int, trial.Result]] = {
        side: {} for side in TITLES if options.only in (None, side)
    }
    limits = sorted(set(options.client_qps), reverse=True)
    for side, nodes in plan_runs(results, options):
        if time.monotonic() > end:
            break
        runs = results[side]
        runs[nodes] = run_trial(processes.Setup(side, nodes, limits[0]), options, end)
        while side == "peer" and runs[nodes].misses and len(limits) > 1:
            print_table(nodes, results)
            del limits[0]
            runs[nodes] = run_trial(processes.Setup(side, nodes, limits[0]), options, end)
        if options.out:
            content = json.dumps({"conditions": conditions, **results}, indent=1, default=dataclasses.asdict)
            options.out.write_text(content + "\n")
        print_table(nodes, results)
    for side, runs in results.items():
        print(TITLES[side], describe_largest_size(runs))
    return int(any(result.unfinished for runs in results.values() for result in runs.values()))


if __name__ == "__main__":
    sys.exit(main())
