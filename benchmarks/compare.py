"""Measures KubeForge's services and their Go peers in turn, and prints one table of ratios.

    make bench PEERS=/opt/upstream/bin
    python benchmarks/compare.py --peers /opt/upstream/bin --rows 'api/pods-list*' dns --scale 0.1

A figure is the server's CPU time for one operation, or its RSS. A ratio below 1 means that KubeForge uses
less. Each figure is the median of three runs, in which the sides take turns. If a group fails, the table has
the other groups' rows and the exit code is 1.
"""

import argparse
import compileall
import contextlib
import fnmatch
import importlib
import itertools
import json
import multiprocessing
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import traceback
from collections.abc import Iterator, Sequence
from concurrent import futures
from pathlib import Path
from statistics import geometric_mean
from typing import Any

import measure
from comparison import api, client
from comparison.side import MEMORY, Failure, Side, format_measurement

from tests.support import native_encoder

GROUPS = {
    name: importlib.import_module(f"comparison.{name}")
    for name in ("api", "writes", "controllers", "scheduling", "dns", "proxy", "kubelet")
}
PROGRAMS = {
    "api": ("etcd",),
    "writes": ("etcd",),
    "proxy": ("nft", "ip"),
    "kubelet": ("containerd", "runc", "ip"),
}
"""What a group runs besides the two sides."""
SIDES = ("ours", "peer")
type Results = dict[str, Any]
"""The scale, the client, the machine, the peers' versions, and each side's figures by ``group/row``."""


def select_rows(patterns: Sequence[str]) -> dict[str, list[str]]:
    """Returns the matching rows by group. Raises: Failure if a pattern matches nothing."""
    rows: dict[str, list[str]] = {}
    names = [f"{group}/{row}" for group, module in GROUPS.items() for row in module.ROWS]
    for pattern in patterns:
        matches = fnmatch.filter(names, f"{pattern}/*" if pattern in GROUPS else pattern)
        if not matches:
            raise Failure(f"No row matches {pattern!r}. --list shows the rows.")
        for group, row in (name.split("/") for name in matches):
            rows.setdefault(group, []).append(row)
    return rows


def find_peer_binary(name: str, directories: Sequence[Path]) -> str:
    """Returns the first compiled program of that name. KubeForge's own scripts have the same names."""
    for directory in (*directories, *map(Path, os.get_exec_path())):
        candidate = directory if directory.name == name and directory.is_file() else directory / name
        if shutil.which(candidate.absolute()):
            with candidate.open("rb") as program:
                if program.read(4) == b"\x7fELF":
                    return str(candidate.absolute())
    raise Failure(f"{name} was not found. Add its directory to --peers or to PATH.")


def measure_side(
    group: str, rows: list[str], side_name: str, options: argparse.Namespace, results: Results
) -> None:
    """Adds one side's figures to ``results``, including those that were measured before an error."""
    module = GROUPS[group]
    if module.NEEDS_ROOT and os.geteuid() != 0:
        raise Failure("This group needs root.")
    if missing := [name for name in PROGRAMS.get(group, ()) if not shutil.which(name)]:
        raise Failure(
            f"This group needs {', '.join(missing)}. `make bench` installs them if it runs as root."
        )

    def service_command(name: str) -> list[str]:
        if side_name == "peer":
            return [find_peer_binary(name, options.peers)]
        return ["env", f"PYTHONPATH={options.source.resolve()}", str(Path(sys.executable).with_name(name))]

    command = service_command(module.PROGRAM if side_name == "ours" else module.PEER)
    if side_name == "peer":
        for binary in filter(None, (command[0], group == "api" and shutil.which("etcd"))):
            version = subprocess.run([binary, "--version"], capture_output=True, text=True, check=True)
            results["peers"][Path(binary).name] = version.stdout.splitlines()[0]
    profiles = options.profile / group if options.profile and side_name == "ours" else None
    side = Side(
        f"{group} ({side_name})", side_name == "ours", command, service_command, rows, options.scale, profiles
    )
    try:
        with tempfile.TemporaryDirectory(prefix="bench-") as name, contextlib.redirect_stdout(sys.stderr):
            module.run(side, Path(name))
    finally:
        results[side_name] |= {f"{group}/{row}": value for row, value in side.figures.items()}


def measure_group(group: str, rows: list[str], options: argparse.Namespace) -> tuple[Results, list[str]]:
    """Measures the sides in turn. Returns their median figures and a message for each side that failed."""
    sides = [options.only] if options.only else SIDES
    runs: list[Results] = [{"peers": {}} | {side: {} for side in sides} for _ in range(options.runs)]
    failures: dict[str, str] = {}
    for run, side_name in itertools.product(runs, sides):
        if side_name in failures:
            continue
        print(f"Measuring {group} ({side_name}) in process {os.getpid()}", file=sys.stderr, flush=True)
        try:
            measure_side(group, rows, side_name, options, run)
        except (Exception, SystemExit) as error:
            traceback.print_exception(error, limit=0 if isinstance(error, Failure) else None)
            failures[side_name] = f"{group} ({side_name}) is incomplete: {str(error)[:300]}"
    results: Results = {"peers": runs[0]["peers"]} | {side: {} for side in sides}
    for side_name, name in itertools.product(sides, (f"{group}/{row}" for row in rows)):
        values = [run[side_name][name] for run in runs if name in run[side_name]]
        results[side_name][name] = statistics.median(values) if values else None  # Replaces older figures.
    return results, list(failures.values())


def measure_groups(
    groups: dict[str, list[str]], options: argparse.Namespace
) -> Iterator[tuple[Results, list[str]]]:
    """Yields each group's outcome when it is ready. Each group gets a new process."""

    def measure_in_subprocess(group: str) -> tuple[Results, list[str]]:
        with futures.ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:
            try:
                return process.submit(measure_group, group, groups[group], options).result()
            except futures.BrokenExecutor:
                return {}, [f"{group} was not measured: its process was killed."]

    threads = futures.ThreadPoolExecutor(options.jobs)
    try:
        for task in futures.as_completed([threads.submit(measure_in_subprocess, group) for group in groups]):
            yield task.result()
    finally:
        threads.shutdown(cancel_futures=True)


def render_table(results: Results) -> Iterator[str]:
    """Yields the lines of a Markdown table: the CPU rows and their geometric means, then the same for RSS."""
    yield "| Component | Operation | KubeForge | Peer | Ratio |"
    yield "| --- | --- | --- | --- | --- |"
    for resource in ("CPU", "memory"):
        ratios: dict[str, list[float]] = {api.TITLE: [], "All": []}
        for group, module in GROUPS.items():
            for row, title in module.ROWS.items():
                our_value, peer = (results[side_name].get(f"{group}/{row}") for side_name in SIDES)
                if row.startswith(MEMORY) != (resource == "memory") or not (our_value or peer):
                    continue
                cells = [format_measurement(row, value) if value else "-" for value in (our_value, peer)]
                ratio = "-"
                if our_value and peer:
                    for component in ratios.keys() & {module.TITLE, "All"}:
                        ratios[component].append(our_value / peer)
                    ratio = f"**{our_value / peer:.2f}**" if our_value > peer else f"{our_value / peer:.2f}"
                yield f"| {' | '.join((module.TITLE, title, *cells, ratio))} |"
        for component, values in ratios.items():
            if values:
                title, mean = f"Geometric mean of {len(values)} {resource} rows", geometric_mean(values)
                yield f"| **{component}** | **{title}** | | | **{mean:.2f}** |"


def initial_results(options: argparse.Namespace) -> Results:
    conditions = {"scale": options.scale, "client": client.client_description()}
    results = {**conditions, "peers": {}, "ours": {}, "peer": {}}
    if options.update and options.update.exists():
        try:
            results |= json.loads(options.update.read_bytes())
        except (ValueError, TypeError) as error:
            raise Failure(f"{options.update} does not contain results of this script: {error}") from error
        for name, value in conditions.items():
            if results[name] != value:
                raise Failure(f"{options.update} was measured with the {name} {results[name]}, not {value}.")
    return {**results, "machine": measure.describe_machine()}


def main() -> int:
    parser = measure.build_argument_parser(__doc__)
    add = parser.add_argument
    add("--peers", nargs="*", type=Path, default=[], help="peer programs or directories to try before PATH")
    add("--rows", nargs="+", default=["*"], help="groups, or patterns of GROUP/ROW")
    add("--list", action="store_true", help="list the rows and exit")
    add("--scale", type=float, default=1.0, help="factor for the number of objects, at least 0.01")
    add("--jobs", type=int, choices=range(1, len(GROUPS) + 1), default=1, help="groups to run at once")
    add("--runs", type=int, choices=range(1, 10), default=3, help="take the median of this many runs")
    add("--only", choices=SIDES, help="measure only this side")
    add("--update", type=Path, help="like --out, but keep the file's figures for what is not measured now")
    add("--source", type=Path, default=measure.ROOT, help="measure this checkout of KubeForge")
    add("--profile", type=Path, help="write stack samples for each of our rows to this directory")
    options = parser.parse_args()
    if not options.scale >= 0.01:
        parser.error("--scale must be at least 0.01.")
    outputs = (file.parent for file in (options.out, options.update) if file)
    for path in (*options.peers, *outputs, options.source / "control_plane"):
        if not path.exists():
            parser.error(f"{path} does not exist.")
    try:
        groups, results = select_rows(options.rows), initial_results(options)
    except Failure as error:
        parser.error(str(error))
    if options.list:
        for group, rows in groups.items():
            print(*(f"{group + '/' + row:36}{GROUPS[group].ROWS[row]}" for row in rows), sep="\n")
        return 0
    # Machines have the bytecode installed. In a new checkout, the first rows would pay for compiling it.
    compileall.compile_dir(options.source / "control_plane", quiet=1)
    os.environ |= native_encoder.environment(options.source.resolve())  # Machines have this too.
    failures = []
    for group_results, failed in measure_groups(groups, options):
        failures += failed
        for section, values in group_results.items():
            results[section] |= values
        for file in filter(None, (options.out, options.update)):
            file.write_text(json.dumps(results, indent=1) + "\n")
    run_info = {**results["machine"], **results["peers"], "client": results["client"]}
    run_info |= {"scale": options.scale, "runs": options.runs}
    print(
        *(f"{name}: {value}" for name, value in run_info.items()),
        "",
        *render_table(results),
        *failures,
        sep="\n",
    )
    if options.scale != 1:
        print(f"The numbers of objects in the table are those of scale 1. This run used {options.scale}.")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
