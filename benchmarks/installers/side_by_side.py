"""Measures each installer on new machines in turn, and reports the ratios."""

import argparse
import asyncio
import functools
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent import futures
from pathlib import Path

import measure

from control_plane.api import resources
from installers import checkouts, machine_usage, readiness
from installers.with_kubeadm import KubeadmInstaller
from installers.with_kubeforge import KubeForgeInstaller
from kubeforge.providers.local import podman_containers
from tests.e2e import machines
from tests.support import releases

type Installer = KubeadmInstaller | KubeForgeInstaller
type Figures = dict[str, float]
_TIMEOUT_SECONDS = 900


def compare(sources: dict[str, Path], options: argparse.Namespace, report: measure.Report) -> None:
    """Report a row for each size and figure. A ratio below 1 means that this checkout needs less."""
    report.add("kubeadm", version=releases.upstream_version())
    sides = {
        name: functools.partial(KubeForgeInstaller, source, options.datastore)
        for name, source in sources.items()
    }
    for size in options.machines:
        results = {}
        for name, create_installer in ({"kubeadm": KubeadmInstaller} | sides).items():
            print(f"Measuring {name} at size {size}", file=sys.stderr, flush=True)
            results[name] = _measure_side(create_installer, size, options)
        for row, ours in results.pop(checkouts.OURS).items():
            others = {name: figures[row] for name, figures in results.items()}
            ratios = {f"ratio_to_{name}": round(ours / value, 2) for name, value in others.items() if value}
            report.add(f"size {size}: {row}", **{checkouts.OURS: ours}, **others, **ratios)


def _measure_side(
    create_installer: Callable[[machines.Servers, Path], Installer], size: int, options: argparse.Namespace
) -> Figures:
    addresses = {"cp1": "10.79.0.11"} | {f"w{number}": f"10.79.0.{20 + number}" for number in range(1, size)}
    with (
        tempfile.TemporaryDirectory(prefix="bench-up-") as directory,
        machines.provision_servers(Path(directory), "bench-up", "10.79.0.0/24", addresses, "full") as servers,
    ):
        installer = create_installer(servers, Path(directory))
        os.sync()  # No side waits for the disk to write what an earlier one left.
        figures = asyncio.run(_time_installation(installer, servers))
        _log_out(installer)
        time.sleep(options.settle)
        figures |= _measure_idle_machines(servers, options.seconds)
        asyncio.run(_require_healthy_pods(installer.kubeconfig))
        return figures


async def _time_installation(installer: Installer, servers: machines.Servers) -> Figures:
    asyncio.get_running_loop().set_default_executor(futures.ThreadPoolExecutor(len(servers.addresses) + 2))
    started_at = time.monotonic()
    await installer.copy_software()
    copied_at = time.monotonic()
    times = {}
    async with asyncio.timeout(_TIMEOUT_SECONDS), asyncio.TaskGroup() as group:
        group.create_task(installer.create_cluster())
        async with await readiness.connect(installer.kubeconfig) as api:
            await readiness.wait_for_ready_nodes(api, len(servers.addresses))
            times["all nodes Ready"] = time.monotonic()
            await readiness.wait_for_dns(api, servers)
            times["DNS responds"] = time.monotonic()
    times["DNS responds and the installer has exited"] = time.monotonic()
    return {
        f"{event}{variant} (s)": end - start
        for variant, start in (("", started_at), (", preinstalled", copied_at))
        for event, end in times.items()
    }


def _log_out(installer: Installer) -> None:
    """Close the installer's persistent SSH connections, which are not part of an idle machine."""
    for socket in filter(Path.is_socket, installer.ssh_control_directory.glob("*")):
        subprocess.run(["ssh", "-S", socket, "-O", "exit", "machine"], capture_output=True, check=False)


def _measure_idle_machines(servers: machines.Servers, seconds: float) -> Figures:
    """Return the figures of the control-plane machine, and the means of the workers."""
    containers = [podman_containers.container_name(servers.name, name) for name in servers.addresses]
    counters = {
        "CPU (% of a core)": lambda container: 100 * machine_usage.cpu_seconds(container),
        "writes (kB/s)": lambda container: machine_usage.written_bytes(container) / 1000,
        "wake-ups per second": machine_usage.wake_ups,
    }
    before = {
        (name, container): read(container) for name, read in counters.items() for container in containers
    }
    time.sleep(seconds)
    used = {
        (name, container): counters[name](container) - value for (name, container), value in before.items()
    }
    figures = {}
    for role, members in (("control plane", containers[:1]), ("worker", containers[1:])):
        if members:
            anonymous, mapped = map(
                statistics.mean, zip(*map(machine_usage.memory_mib, members), strict=True)
            )
            figures[f"{role}, memory (MiB)"] = anonymous + mapped
            figures[f"{role}, anonymous memory (MiB)"] = anonymous
            for name in counters:
                figures[f"{role}, {name}"] = (
                    statistics.mean(used[name, member] for member in members) / seconds
                )
    return figures


async def _require_healthy_pods(kubeconfig: Path) -> None:
    """Exit if a system pod is not ready or has restarted, because the figures would not be typical."""
    async with await readiness.connect(kubeconfig) as api:
        pods = (await api.list(resources.PODS, "kube-system")).items
    for pod in pods:
        containers = pod["status"].get("containerStatuses")
        if not containers or any(status["restartCount"] or not status["ready"] for status in containers):
            sys.exit(f"The pod {pod['metadata']['name']} is not ready or has restarted: {pod['status']}")
