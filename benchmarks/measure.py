"""Shared benchmark helpers: machine description, medians, process statistics and the report.

A script creates a `Report`, which prints the machine first (cores, memory, kernel, load), then one line for
each figure, and writes them all as JSON if `--out` is given. Times are in seconds, latencies in milliseconds
and memory in MiB unless a name says otherwise.
"""

import argparse
import json
import math
import os
import platform
import statistics
import sys
import time
from collections.abc import Iterable, Sequence
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
if str(ROOT) not in sys.path:
    sys.path.insert(0, str(ROOT))
TICK = os.sysconf("SC_CLK_TCK")
PAGE = os.sysconf("SC_PAGE_SIZE")
type Figure = float | int | str


def build_argument_parser(doc: str | None, **defaults: object) -> argparse.ArgumentParser:
    """Return an argument parser that shows the script's docstring and accepts `--out`."""
    argument_parser = argparse.ArgumentParser(
        description=doc, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    argument_parser.add_argument("--out", type=Path, help="write the figures as JSON to this file too")
    argument_parser.set_defaults(**defaults)
    return argument_parser


def default_kubeconfig() -> str:
    """Return $KUBECONFIG, else the local cluster's."""
    return os.environ.get("KUBECONFIG") or str(ROOT / "inventories/.kubeforge/local/admin.conf")


def describe_machine() -> dict[str, Figure]:
    """Describe the machine on which the figures were measured."""
    memory = next(
        int(line.split()[1]) for line in Path("/proc/meminfo").read_text().splitlines() if "MemTotal" in line
    )
    models = [
        line.partition(":")[2].strip()
        for line in Path("/proc/cpuinfo").read_text().splitlines()
        if line.startswith("model name")
    ]
    load = os.getloadavg()
    return {
        "cores": os.cpu_count() or 0,
        "cpu": models[0] if models else platform.machine(),
        "memory_gib": round(memory / 2**20, 1),
        "kernel": platform.release(),
        "python": platform.python_version(),
        "load_1_5_15": " ".join(f"{average:.2f}" for average in load),
        "date": time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime()),
    }


def percentile(values: Sequence[float], share: float) -> float:
    """Return the nearest-rank percentile, or NaN if there are no values."""
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, math.ceil(len(ordered) * share) - 1)] if ordered else math.nan


def latency_summary(seconds: Iterable[float], *, unit: str = "s") -> dict[str, float]:
    """Return median, p99 and maximum of durations, in seconds or (`unit="ms"`) milliseconds."""
    factor = 1000 if unit == "ms" else 1
    values = [duration * factor for duration in seconds]
    if not values:
        return {}
    return {
        f"p50_{unit}": statistics.median(values),
        f"p99_{unit}": percentile(values, 0.99),
        f"max_{unit}": max(values),
    }


def cpu_seconds(pid: int, *, children: bool = True) -> float:
    """CPU time used by a process and its running children."""
    total = 0.0
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit():
            continue
        try:
            fields = (entry / "stat").read_text().rsplit(")", 1)[1].split()
        except OSError:  # the process ended meanwhile
            continue
        if int(entry.name) == pid or (children and int(fields[1]) == pid):
            total += (int(fields[11]) + int(fields[12])) / TICK
    return total


def memory_mib(pid: int, *, children: bool = True) -> float:
    """Resident memory of a process and its children."""
    total = 0
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit():
            continue
        try:
            parent = int((entry / "stat").read_text().rsplit(")", 1)[1].split()[1])
            if int(entry.name) == pid or (children and parent == pid):
                total += int((entry / "statm").read_text().split()[1]) * PAGE
        except OSError:
            continue
    return total / 2**20


class Report:
    """Prints figures as they come and keeps them for `write`."""

    def __init__(self, out: Path | None = None) -> None:
        self.out = out
        self.machine_info = describe_machine()
        self.figures: list[dict[str, Figure]] = []
        print(
            "machine: " + "  ".join(f"{key}={value}" for key, value in self.machine_info.items()), flush=True
        )

    def add(self, name: str, **figures: Figure) -> None:
        """Print one line; a figure that is not a number is left out."""
        valid = {
            key: value
            for key, value in figures.items()
            if not (isinstance(value, float) and math.isnan(value))
        }
        self.figures.append({"name": name, **valid})
        print(
            f"{name:<27} " + "  ".join(f"{key}={_format_value(value)}" for key, value in valid.items()),
            flush=True,
        )

    def write(self) -> None:
        """Write all figures as JSON if `--out` names a file."""
        if self.out is not None:
            content = {"machine": self.machine_info, "figures": self.figures}
            self.out.write_text(json.dumps(content, indent=1) + "\n")


def _format_value(value: Figure) -> str:
    if isinstance(value, float):
        return f"{value:.4g}" if abs(value) < 1000 else f"{value:.0f}"
    return str(value)
