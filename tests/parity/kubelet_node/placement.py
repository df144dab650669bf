"""The CPU, Memory and Topology Managers, with seeded sequences of pods that come and go."""

import functools
import random
from typing import Any

from control_plane.node.kubelet import cpuset
from tests.parity.implementations import Implementation
from tests.parity.kubelet.scenarios import SETUP, container
from tests.parity.kubelet_node.plugins import CARD, DevicePlugin, read_pod_resources
from tests.parity.kubelet_node.session import Session

_STEPS = 16
_STATIC_MEMORY = {
    "memoryManagerPolicy": "Static",
    "reservedMemory": [{"numaNode": 0, "limits": {"memory": "101Mi"}}],
}
_SHARED = {
    "cpuManagerPolicy": "static",
    "cpuManagerReconcilePeriod": "1s",
    "kubeReserved": {"cpu": "1500m", "memory": "100Mi"},
}


def _settings(policy: str, scope: str, *cpu_options: str, **others: Any) -> dict[str, Any]:
    options = {"cpuManagerPolicyOptions": dict.fromkeys(cpu_options, "true")}
    return {**_SHARED, "topologyManagerPolicy": policy, "topologyManagerScope": scope, **options, **others}


_CONFIGURATIONS = {
    "cpus": _settings("none", "container"),
    "memory": _settings("none", "container", **_STATIC_MEMORY),
    "full-cores": _settings("best-effort", "container", "full-pcpus-only", reservedSystemCPUs="0,5"),
    "distributed": _settings("none", "container", "distribute-cpus-across-numa"),
    "caches": _settings("none", "container", "prefer-align-cpus-by-uncorecache"),
    "best-effort-pod": _settings("best-effort", "pod", **_STATIC_MEMORY),
    "restricted": _settings(
        "restricted", "container", topologyManagerPolicyOptions={"prefer-closest-numa-nodes": "true"}
    ),
    "restricted-pod": _settings("restricted", "pod", **_STATIC_MEMORY),
    "single-numa-node": _settings("single-numa-node", "container", **_STATIC_MEMORY),
}


def _random_container(rng: random.Random, name: str, **fields: Any) -> dict[str, Any]:
    limits = {
        "cpu": rng.choice(["500m", "1", "1", "2", "2", "3", "4", "6", "10"]),
        "memory": rng.choice(["100Mi", "100Mi", "500Mi", "1Gi", "2Gi", "5Gi"]),
        **rng.choice([{}, {}, {}, {"hugepages-2Mi": "64Mi"}]),
    }
    # Devices that an init container hands on are chosen at random.
    if name != SETUP:
        limits |= rng.choice([{}, {}, {}, {CARD: "1"}, {CARD: "2"}])
    return container(name, resources={"limits": limits}, **fields)


def _random_pod(rng: random.Random) -> dict[str, Any]:
    shape = rng.choice(["one", "one", "one", "two", "init", "sidecar", "burstable"])
    spec = {"containers": [_random_container(rng, "target")]}
    if shape == "two":
        spec["containers"].append(_random_container(rng, "other"))
    elif shape == "burstable":
        spec["containers"].append(container("other"))
    elif shape == "init":
        spec["initContainers"] = [_random_container(rng, SETUP)]
    elif shape == "sidecar":
        spec["initContainers"] = [_random_container(rng, "sidecar", restartPolicy="Always")]
    return spec


def _describe_pod(session: Session, name: str) -> list[str]:
    """Returns a pod's status, and what each container was created with."""
    lines = [session.status(name)]
    for container_name, config in session.records[name].container_configs.items():
        linux, cards = config.linux.resources, [device.container_path for device in config.devices]
        # Upstream writes "1,2" where ours writes "1-2".
        nodes = sorted(cpuset.parse(linux.cpuset_mems))
        lines.append(f"{container_name} cpus={linux.cpuset_cpus} mems={nodes} {cards}")
        lines.append(f"{container_name} has a quota: {linux.cpu_quota > 0}")
    return lines


async def run_sequence(seed: str, session: Session, successor: Implementation | None = None) -> None:
    """Restarts the kubelet halfway. Its ``successor`` has to resume from the checkpoints."""
    rng, settings = random.Random(seed), _CONFIGURATIONS[seed.rpartition("-")[0]]
    plugin = DevicePlugin({f"card{number}": [number // 2] for number in range(6)})

    async def start() -> None:
        await session.start_kubelet(**settings)
        await session.until(lambda: session.node["status"]["allocatable"].get(CARD) in (None, "0"))
        await plugin.start()
        await session.until(lambda: session.node["status"]["allocatable"].get(CARD) == "6")

    await start()
    await session.record("allocatable", read_pod_resources, 0)
    await session.run_pod("shared")
    running: list[str] = []
    for step in range(_STEPS):
        if step == _STEPS // 2:
            # A restarted upstream kubelet allocates again for init containers that have finished.
            for name in [name for name in running if SETUP in session.records[name].container_configs]:
                running.remove(name)
                await session.delete_pod(name)
            await plugin.server.stop()
            session.implementation = successor or session.implementation
            await start()
        if len(running) > rng.randint(2, 5):
            await session.delete_pod(running.pop(rng.randrange(len(running))))
        await session.run_pod(name := f"pod-{step:02}", **_random_pod(rng))
        await session.record(name, functools.partial(_describe_pod, session, name), 0)
        if session.phase(name) == "Running":
            running.append(name)
    await session.record("shared pool", lambda: session.runtime.cpusets["shared/target"], 3)
    for name in running:
        await session.record(f"pod resources of {name}", functools.partial(read_pod_resources, name), 0)


def scenarios() -> dict[str, Any]:
    seeds = [f"{name}-1" for name in _CONFIGURATIONS]
    return {f"placement-{seed}": functools.partial(run_sequence, seed) for seed in seeds}
