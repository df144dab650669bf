"""Times of `kubeforge up` and `plan` on local machines, with the CPU time of the admin host.

    python benchmarks/up.py --machines 6 50
    python benchmarks/up.py --machines 1 6 --peers /opt/upstream/bin
    python benchmarks/up.py [-i inventories/local.yml] [--again 3] [--down] [--keep]

The rows are the first `up`, `up` and `plan` with nothing to change (medians of `--again` runs), and one
kubelet setting on all workers. `--machines` generates clusters with one control-plane machine. With two
sizes, the admin host's CPU time is also projected linearly to 1,000 machines. An untimed installation on one
machine first fills the caches. To check a change, `--source` measures another checkout as well.

`--peers` compares KubeForge with kubeadm instead: the time until a new cluster works, and each machine's idle
memory, CPU, writes and wake-ups. `installers/__init__.py` describes the method.

With `-i`, the first run is measured only if the cluster does not exist; `--down` deletes it first, with all
its data. It is deleted at the end if this script created it, unless `--keep` is given. The first run uses the
cache in `${XDG_CACHE_HOME:-~/.cache}/kubeforge`.
"""

import argparse
import contextlib
import os
import re
import statistics
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import measure
import yaml
from installers import checkouts

from tests.support import egress

_STAGE = re.compile(r"^\[ *[\d.]+s\] (\w+): done in ([\d.]+) s(?:, (.*))?$")
_PROJECTED_MACHINES = 1000
_PEER_PROGRAMS = (
    *("kubeadm", "kubelet", "kube-proxy", "coredns"),
    *("kube-apiserver", "kube-controller-manager", "kube-scheduler"),
)
_SETTINGS = {"name": "bench-up", "provider": "local", "local": {"network": "10.79.0.0/24"}}


def time_command(source: Path, *arguments: str) -> dict[str, float]:
    """Run a command, and return its seconds, its CPU seconds on the admin host, and each stage's seconds.

    Raises: SystemExit with the end of its output if it fails.
    """
    start_time, cpu = time.perf_counter(), sum(os.times()[2:4])
    output = checkouts.run_kubeforge(source, *arguments)
    metrics = {"seconds": time.perf_counter() - start_time, "cpu": sum(os.times()[2:4]) - cpu}
    stages = (_STAGE.match(line) for line in output.splitlines())
    return metrics | {match[1]: float(match[2]) for match in stages if match}


def generate_inventory(directory: Path, machines: int) -> Path:
    workers = {f"w{number}": {"ansible_host": f"10.79.0.{20 + number}"} for number in range(1, machines)}
    groups = {
        "control_plane": {"hosts": {"cp1": {"ansible_host": "10.79.0.11"}}},
        "workers": {"hosts": workers},
    }
    path = directory / "inventory.yml"
    path.write_text(yaml.safe_dump({"all": {"vars": {"kubeforge": _SETTINGS}, "children": groups}}))
    return path


@contextlib.contextmanager
def temporary_cluster(machines: int) -> Iterator[Path]:
    """Yield the inventory of a cluster that cannot reach other computers, and remove it at the end."""
    with tempfile.TemporaryDirectory(prefix="bench-up-") as directory:
        inventory = generate_inventory(Path(directory), machines)
        egress.restrict_inventory(_SETTINGS)
        try:
            yield inventory
        finally:
            time_down_command(inventory)
            egress.remove_egress_rules(_SETTINGS["name"])


def measure_rows(
    source: Path, inventory: Path, repeats: int, *, changes_setting: bool
) -> Iterator[tuple[str, dict[str, float]]]:
    """Yield each row's figures. `changes_setting` edits the inventory, so it is only for generated ones."""
    if not cluster_exists(inventory):
        yield "first up", time_command(source, "up", "-i", str(inventory))
    for command in ("up", "plan") if repeats else ():
        runs = [time_command(source, command, "-i", str(inventory)) for _ in range(repeats)]
        yield f"unchanged {command}", {name: statistics.median(run[name] for run in runs) for name in runs[0]}
    if changes_setting:
        content = yaml.safe_load(inventory.read_text())
        content["all"]["children"]["workers"]["vars"] = {"kubelet": {"max_pods": 100}}
        inventory.write_text(yaml.safe_dump(content))
        yield "kubelet setting", time_command(source, "up", "-i", str(inventory))


def measure_cluster_sizes(
    sources: dict[str, Path], sizes: list[int], repeats: int, report: measure.Report
) -> None:
    cpu: dict[str, dict[int, float]] = {}
    for size in sizes:
        ours: dict[str, dict[str, float]] = {}
        for side, source in sources.items():
            with temporary_cluster(size) as inventory:
                for row, metrics in measure_rows(source, inventory, repeats, changes_setting=size > 1):
                    name = f"{row}, {size} machines"
                    if side == checkouts.OURS:
                        report.add(name, **metrics)
                        ours[row] = metrics
                        cpu.setdefault(row, {})[size] = metrics["cpu"]
                    else:
                        report.add(f"{name}, {side}", **metrics)
                        ratios = {key: ours[row][key] / metrics[key] for key in ("seconds", "cpu")}
                        report.add(f"{name}, ratio", **ratios)
    for row, by_size in cpu.items():
        if len(by_size) > 1:
            slope, intercept = statistics.linear_regression(list(by_size), list(by_size.values()))
            report.add(
                f"{row}, projected to {_PROJECTED_MACHINES}", cpu=intercept + slope * _PROJECTED_MACHINES
            )


def measure_generated_clusters(options: argparse.Namespace, report: measure.Report) -> None:
    sources = {checkouts.OURS: measure.ROOT} | (
        {"baseline": options.source.resolve()} if options.source else {}
    )
    for source in () if options.no_warm_up else sources.values():
        with temporary_cluster(1) as inventory:
            checkouts.run_kubeforge(source, "up", "-i", str(inventory))
    if options.peers:
        os.environ["UPSTREAM_BIN"] = str(options.peers.resolve())  # `releases` reads it on import.
        from installers import side_by_side

        side_by_side.compare(sources, options, report)
    else:
        measure_cluster_sizes(sources, options.machines, options.again, report)


def time_down_command(inventory: Path) -> float:
    """Remove the cluster; return the time."""
    return time_command(measure.ROOT, "down", "-i", str(inventory), "--yes")["seconds"]


def cluster_exists(inventory: Path) -> bool:
    from kubeforge.inventory import load
    from kubeforge.state import local as state

    cluster_inventory = load.load(inventory)
    return state.ClusterState.for_inventory(
        cluster_inventory.path, cluster_inventory.settings.name
    ).super_admin_kubeconfig.exists()


def main() -> None:
    parser = measure.build_argument_parser(__doc__)
    parser.add_argument("-i", "--inventory", type=Path, default=measure.ROOT / "inventories/local.yml")
    parser.add_argument("--machines", type=int, nargs="+", help="the sizes of clusters to generate")
    parser.add_argument("--again", type=int, default=3, help="runs on the cluster that is up")
    parser.add_argument("--down", action="store_true", help="remove the cluster first, with all its data")
    parser.add_argument("--keep", action="store_true", help="leave the cluster up at the end")
    parser.add_argument("--source", type=Path, help="measure this checkout of KubeForge too, as a baseline")
    parser.add_argument("--no-warm-up", action="store_true", help="the caches are already filled")
    parser.add_argument(
        "--peers", type=Path, help="a directory with kubeadm, upstream's binaries and coredns"
    )
    parser.add_argument(
        "--settle", type=float, default=30.0, help="with --peers: seconds before a cluster is idle"
    )
    parser.add_argument(
        "--seconds", type=float, default=30.0, help="with --peers: seconds of idle CPU to count"
    )
    parser.add_argument(
        "--datastore", choices=("etcd", "sqlite"), default="etcd", help="with --peers: KubeForge's datastore"
    )
    options = parser.parse_args()
    if (options.peers or options.source) and not options.machines:
        parser.error("--peers and --source require --machines.")
    if not all(1 <= size <= 200 for size in options.machines or ()):
        parser.error("--machines takes sizes from 1 to 200.")
    if not (options.settle >= 0 and options.seconds >= 1):
        parser.error("--settle must be at least 0, and --seconds at least 1.")
    required = [options.peers / name for name in _PEER_PROGRAMS if options.peers]
    for path in required + ([options.source / "kubeforge"] if options.source else []):
        if not path.exists():
            parser.error(f"{path} does not exist.")
    options.inventory = options.inventory.resolve()
    report = measure.Report(options.out)
    if options.machines:
        measure_generated_clusters(options, report)
    else:
        if options.down:
            report.add("down", seconds=time_down_command(options.inventory))
        is_new = not cluster_exists(options.inventory)
        for row, metrics in measure_rows(
            measure.ROOT, options.inventory, options.again, changes_setting=False
        ):
            report.add(row, **metrics)
        if is_new and not options.keep:
            report.add("down", seconds=time_down_command(options.inventory))
    report.write()


if __name__ == "__main__":
    main()
