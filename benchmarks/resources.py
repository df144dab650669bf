"""Memory and CPU of each service on each machine, idle over some seconds, read over SSH.

    python benchmarks/resources.py [-i inventories/local.yml] [--seconds 30] [--settle 0]

For each service (systemd unit) of each machine: RSS and PSS in MiB (PSS counts shared pages by their share,
so that sums are true) and CPU in percent of one core over `--seconds`, all processes of the unit together;
the shims of containerd, one for each pod, are a line of their own.  A `total` line per machine sums the
services, and `once_mib` is what they take when each page that they share, of libraries for instance, counts
once: local machines also share pages with each other, which makes their PSS smaller than that of real ones.
`pods` counts its pod sandboxes.  Nothing else should run on the cluster meanwhile: this script
makes one SSH connection to each machine and its probe sleeps between two looks at /proc.
"""

import argparse
import json
import time
from concurrent import futures
from pathlib import Path

import measure

from kubeforge.inventory import load, model
from kubeforge.providers import provisioning
from kubeforge.ssh import client as ssh
from kubeforge.state import local as state

UNITS = (
    "etcd",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
    "cloud-controller-manager",
    "cluster-dns",
    "metrics-server",
    "metrics-relay",
    "kubelet",
    "kube-proxy",
    "kube-network",
    "node-storage",
    "gateway",
    "gateway-haproxy",
    "log-shipper",
    "containerd",
    "containerd-shim",
    "haproxy",
    "keepalived",
    "kube-network-keepalived",
)

# Runs on the machine with its python3 and prints JSON, as `measure_service_usage` returns it.
_PROBE = r"""
import json, os, re, sys, time
units, seconds = sys.argv[1].split(","), float(sys.argv[2])
own, shared = [0], {}
tick, page = os.sysconf("SC_CLK_TCK"), os.sysconf("SC_PAGE_SIZE")

def count(pid):
    # Anonymous memory, and the most that any process has of each part of a file.
    for line in open(f"/proc/{pid}/smaps"):
        words = line.split()
        if not words[0].endswith(":"):
            part = (words[2], *words[3:5])
        elif words[0] == "Rss:":
            size = int(words[1]) / 1024
        elif words[0] == "Anonymous:":
            own[0] += int(words[1]) / 1024
            shared[part] = max(shared.get(part, 0), size - int(words[1]) / 1024)

def look(memory):
    found = {}
    for pid in filter(str.isdigit, os.listdir("/proc")):
        try:
            group = open(f"/proc/{pid}/cgroup").read()
            head, _, rest = open(f"/proc/{pid}/stat").read().rpartition(")")
            fields = rest.split()
            shim = "containerd-shim" in head
            unit = re.search(r"/([\w@-]+)\.service", group)
            name = "containerd-shim" if shim else unit[1] if unit else ""
            if name not in units:
                continue
            one = found.setdefault(name, [0, 0.0, 0.0, 0.0])
            one[0] += 1
            one[1] += (int(fields[11]) + int(fields[12])) / tick
            if memory:
                one[2] += int(open(f"/proc/{pid}/statm").read().split()[1]) * page / 2**20
                pss = re.search(r"^Pss:\s+(\d+)", open(f"/proc/{pid}/smaps_rollup").read(), re.M)
                one[3] += int(pss[1]) / 1024 if pss else 0
                count(pid)
        except OSError:
            continue
    return found

before, began = look(False), time.monotonic()
time.sleep(seconds)
passed, after = time.monotonic() - began, look(False)
sizes = look(True)
print(json.dumps({"": [0, 0, 0, own[0] + sum(shared.values())]} | {
    name: [one[0], 100 * (after.get(name, one)[1] - before.get(name, one)[1]) / passed, one[2], one[3]]
    for name, one in sizes.items()
}))
"""


def measure_service_usage(
    machine: model.Machine, known_hosts: Path, seconds: float
) -> dict[str, list[float]]:
    """Return service -> [processes, percent of a core, RSS MiB, PSS MiB]; "" has the total."""
    with ssh.connect(machine, known_hosts) as client:
        output = ssh.run(client, t"python3 - {','.join(UNITS)} {seconds}", stdin=_PROBE, timeout=seconds + 60)
    if output.code:
        raise SystemExit(f"{machine.name}: {output.stderr.strip()}")
    usage: dict[str, list[float]] = json.loads(output.stdout)
    return usage


def run(options: argparse.Namespace, report: measure.Report) -> None:
    cluster_inventory = load.load(options.inventory)
    directory = state.ClusterState.for_inventory(cluster_inventory.path, cluster_inventory.settings.name)
    inventory = provisioning.with_connections(cluster_inventory, directory)
    time.sleep(options.settle)
    with futures.ThreadPoolExecutor(max_workers=len(inventory.machines)) as pool:
        probes = [
            pool.submit(measure_service_usage, machine, directory.known_hosts, options.seconds)
            for machine in inventory.machines
        ]
        results = [future.result() for future in probes]
    for machine, services in zip(inventory.machines, results, strict=True):
        total = [0.0, 0.0, 0.0]
        for unit in UNITS:
            if unit not in services:
                continue
            count, cpu, rss, pss = services[unit]
            total = [total[0] + cpu, total[1] + rss, total[2] + pss]
            report.add(
                f"{machine.name} {unit}", rss_mib=rss, pss_mib=pss, cpu_percent=cpu, processes=int(count)
            )
        pods = int(services.get("containerd-shim", [0])[0])
        report.add(
            f"{machine.name} total",
            rss_mib=total[1],
            pss_mib=total[2],
            once_mib=services[""][3],
            cpu_percent=total[0],
            pods=pods,
        )


def main() -> None:
    parser = measure.build_argument_parser(__doc__)
    parser.add_argument("-i", "--inventory", type=Path, default=measure.ROOT / "inventories/local.yml")
    parser.add_argument("--seconds", type=float, default=30.0, help="over which CPU is counted")
    parser.add_argument("--settle", type=float, default=0.0, help="seconds to wait before")
    options = parser.parse_args()
    options.inventory = options.inventory.resolve()
    report = measure.Report(options.out)
    run(options, report)
    report.write()


if __name__ == "__main__":
    main()
