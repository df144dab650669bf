"""How long containerd and runc alone take for the pods that `pod_latency.py` starts all at once.

    python benchmarks/container_runtime.py [-i inventories/local.yml] [--pods 30] [--repeat 3]

Sandbox and container of each pod are made over CRI on the workers, with no Kubernetes involved: nothing can
start the same pods faster on these machines, and what `pod_latency.py --steps burst` takes more is the
control plane's and the kubelet's.  The machines need the services that KubeForge installs.
"""

import argparse
import json
import statistics
import time
from concurrent import futures
from pathlib import Path

import measure
from pod_latency import IMAGE

from kubeforge.inventory import load, model
from kubeforge.providers import provisioning
from kubeforge.ssh import client as ssh
from kubeforge.state import local as state

# Runs on the machine with its services' Python; prints the seconds that `count` pods took.
_PROBE = r"""
import asyncio, sys, time
from control_plane.node.kubelet.cri.client import RuntimeClient
from control_plane.node.kubelet.cri.proto import api_pb2 as cri

count, image, start = int(sys.argv[1]), sys.argv[2], float(sys.argv[3])
profiles = cri.SecurityProfile.ProfileType

async def one(runtime, number, made):
    metadata = cri.PodSandboxMetadata(name=f"bench-{number}", namespace="bench", uid=f"bench-{number}")
    pod = cri.PodSandboxConfig(metadata=metadata, log_directory="/tmp")
    pod.linux.cgroup_parent = "/kubepods/besteffort"
    pod.linux.security_context.seccomp.profile_type = profiles.RuntimeDefault
    made.append(await runtime.run_pod_sandbox(pod))
    container = cri.ContainerConfig(metadata=cri.ContainerMetadata(name="c"), command=["sleep", "1000"])
    container.image.image = image
    container.log_path = f"bench-{number}.log"
    container.linux.security_context.seccomp.profile_type = profiles.Unconfined
    await runtime.start_container(await runtime.create_container(made[-1], container, pod))

async def main():
    runtime, made = RuntimeClient("unix:///run/containerd/containerd.sock"), []
    await runtime.version()
    try:
        await asyncio.sleep(start - time.time())
        began = time.monotonic()
        await asyncio.gather(*(one(runtime, number, made) for number in range(count)))
        print(time.monotonic() - began)
    finally:
        for sandbox in made:
            await runtime.stop_pod_sandbox(sandbox)
            await runtime.remove_pod_sandbox(sandbox)
        await runtime.close()

asyncio.run(main())
"""
_START_AFTER = 4.0
"""Seconds until all machines are connected: they begin together."""


def start_pods(machine: model.Machine, known_hosts: Path, image: str, count: int, start_at: float) -> float:
    """Return the seconds that it takes to start `count` pods on one machine."""
    command = t"/opt/kubeforge/venv/bin/python3 - {count} {image} {start_at}"
    with ssh.connect(machine, known_hosts) as client:
        output = ssh.run(client, command, stdin=_PROBE, timeout=600)
    if output.code:
        raise SystemExit(f"{machine.name}: {output.stderr.strip()}")
    return float(json.loads(output.stdout))


def main() -> None:
    parser = measure.build_argument_parser(__doc__)
    parser.add_argument("-i", "--inventory", type=Path, default=measure.ROOT / "inventories/local.yml")
    parser.add_argument("--image", default=IMAGE, help="an image with a shell that the nodes have")
    parser.add_argument("--pods", type=int, default=30, help="on all workers together")
    parser.add_argument("--repeat", type=int, default=3)
    options: argparse.Namespace = parser.parse_args()
    cluster_inventory = load.load(options.inventory.resolve())
    directory = state.ClusterState.for_inventory(cluster_inventory.path, cluster_inventory.settings.name)
    inventory = provisioning.with_connections(cluster_inventory, directory)
    workers = inventory.workers or inventory.cluster
    shares = [len(range(options.pods)[position :: len(workers)]) for position in range(len(workers))]
    report = measure.Report(options.out)
    durations = []
    for _ in range(options.repeat):
        start_at = time.time() + _START_AFTER
        with futures.ThreadPoolExecutor(max_workers=len(workers)) as pool:
            pending = [
                pool.submit(start_pods, machine, directory.known_hosts, options.image, share, start_at)
                for machine, share in zip(workers, shares, strict=True)
            ]
            durations.append(max(future.result() for future in pending))
    report.add(
        f"{options.pods} pods, runtime only",
        n=len(durations),
        median_s=statistics.median(durations),
        max_s=max(durations),
    )
    report.write()


if __name__ == "__main__":
    main()
