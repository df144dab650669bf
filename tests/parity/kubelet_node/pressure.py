"""Node-pressure eviction, and eviction for local storage limits."""

import re
from pathlib import Path
from typing import Any

from tests.parity.kubelet.scenarios import NODE, SETUP, container
from tests.parity.kubelet_node import machine
from tests.parity.kubelet_node.machine import GIB, MIB
from tests.parity.kubelet_node.runtime import Usage
from tests.parity.kubelet_node.session import Session

SETTINGS = {
    "localStorageCapacityIsolation": True,
    "volumeStatsAggPeriod": "1s",
    "evictionPressureTransitionPeriod": "1s",
}
_CRITICAL = {"priorityClassName": "system-cluster-critical"}
_PRESSURES = ("MemoryPressure", "DiskPressure", "PIDPressure")


def _requesting(name: str = "target", **requests: str) -> dict[str, Any]:
    return container(name, resources={"requests": {k.replace("_", "-"): v for k, v in requests.items()}})


def _limited(limit: str, name: str = "target", **fields: Any) -> dict[str, Any]:
    return container(name, resources={"limits": {"ephemeral-storage": limit}}, **fields)


def _with_empty_dir(target: dict[str, Any], **source: str) -> dict[str, Any]:
    mounts = [{"name": "data", "mountPath": "/data"}]
    return {
        "containers": [target | {"volumeMounts": mounts}],
        "volumes": [{"name": "data", "emptyDir": source}],
    }


def _empty_dir(session: Session, pod: str) -> Path:
    return session.pod_directory(pod) / "volumes/kubernetes.io~empty-dir/data"


def _log_file(pod: str, name: str = "target") -> Path:
    return next(Path("/var/log/pods").glob(f"default_{pod}_*/{name}/0.log"))


async def _record_evictions(session: Session, victims: int, pods: list[str], *, exact: bool = True) -> None:
    """Waits for evictions and records them. Unless ``exact``, the available amount is masked."""

    def describe(name: str) -> list[Any]:
        text = session.status(name)
        annotations = [event["metadata"].get("annotations") for event in session.events(name, "Evicted")]
        return [text if exact else re.sub(r"available: \w+", "available: N", text), *annotations[:1]]

    await session.until(lambda: sum(session.phase(name) == "Failed" for name in pods) >= victims)
    await session.record("pods", lambda: {name: describe(name) for name in pods})


async def _record_stops(session: Session) -> None:
    """Records the pods in the order of their eviction. A pod's containers are stopped at the same time."""
    stops = session.runtime.stop_timeouts
    await session.record("stops", lambda: list({key.split("/")[0]: stops[key] for key in stops}.items()))


async def _record_pressure(session: Session) -> None:
    await _record_stops(session)
    await session.record("conditions", lambda: [session.condition(kind) for kind in _PRESSURES])
    await session.record("events", lambda: session.messages(NODE, "EvictionThresholdMet"))
    tolerations = [{"key": "node.kubernetes.io/memory-pressure", "operator": "Exists"}]
    latecomers = {
        "late-best-effort": {},
        "late-tolerant": {"tolerations": tolerations},
        "late-burstable": {"containers": [_requesting(cpu="1m")]},
        "late-critical": _CRITICAL,
    }
    for name, spec in latecomers.items():
        await session.create_pod(name, **spec)
    await session.until_started(*latecomers)
    # A pod that is admitted may be evicted at any moment.
    await session.record(
        "admission",
        lambda: {name: bool(session.records[name].calls) or session.status(name) for name in latecomers},
    )


async def memory(session: Session) -> None:
    await session.start_kubelet(**SETTINGS, evictionHard={"memory.available": "1Gi"})
    pods = {
        "within-request": ({"containers": [_requesting(memory="1Gi")]}, 900),
        "important": ({"priority": 100}, 800),
        "far-above-request": ({"containers": [_requesting(memory="100Mi"), container("other")]}, 500),
        "best-effort": ({}, 200),
        "critical": (_CRITICAL, 2000),
    }
    for name, (spec, used) in pods.items():
        session.runtime.usage[f"{name}/target"] = Usage(memory=used * MIB)
        await session.run_pod(name, **spec)
    machine.set_used_memory(machine.MEMORY - GIB // 2)
    await _record_evictions(session, 4, list(pods))
    await _record_pressure(session)
    machine.set_used_memory(GIB)
    await session.until(lambda: session.condition("MemoryPressure").startswith("False"))


async def soft_threshold(session: Session) -> None:
    await session.start_kubelet(
        **SETTINGS,
        evictionSoft={"memory.available": "12.5%"},
        evictionSoftGracePeriod={"memory.available": "2s"},
        evictionMinimumReclaim={"memory.available": "1Gi"},
        evictionMaxPodGracePeriod=20,
    )
    for number, seconds in enumerate((5, 60)):
        await session.run_pod(f"grace-{seconds}", priority=number, terminationGracePeriodSeconds=seconds)
    machine.set_used_memory(machine.MEMORY - GIB)
    await _record_evictions(session, 2, ["grace-5", "grace-60"])
    await _record_stops(session)


async def pids(session: Session) -> None:
    await session.start_kubelet(**SETTINGS, evictionHard={"pid.available": "10%"})
    for priority in (2, 1):
        await session.run_pod(f"priority-{priority}", priority=priority)
    machine.set_process_count(machine.PIDS - 1000)
    await _record_evictions(session, 2, ["priority-1", "priority-2"])
    await _record_pressure(session)


async def disk_space(session: Session) -> None:
    await session.start_kubelet(**SETTINGS, evictionHard={"nodefs.available": "50Mi"})
    await session.run_pod("within-request", containers=[_requesting(ephemeral_storage="40Mi")])
    await session.run_pod("large-layer")
    await session.run_pod("large-volume", **_with_empty_dir(container()))
    for name, size in (("within-request", 30), ("large-layer", 20)):
        session.runtime.usage[f"{name}/target"] = Usage(layer=size * MIB)
    machine.fill(_empty_dir(session, "large-volume") / "file", 10 * MIB)
    machine.fill(Path("/var/lib/filler"), 160 * MIB)
    await _record_evictions(session, 3, ["within-request", "large-layer", "large-volume"], exact=False)
    await _record_pressure(session)


async def inodes(session: Session) -> None:
    await session.start_kubelet(**SETTINGS, evictionHard={"nodefs.inodesFree": "50%"})
    for name, count in (("few", 1000), ("many", 2000)):
        session.runtime.usage[f"{name}/target"] = Usage(inodes=count)
        await session.run_pod(name)
    for number in range(machine.INODES * 8 // 10):
        Path(f"/var/lib/{number}").touch()
    await _record_evictions(session, 2, ["few", "many"], exact=False)
    await _record_stops(session)


async def storage_limits(session: Session) -> None:
    await session.start_kubelet(**SETTINGS)
    pods = {
        "empty-dir": _with_empty_dir(container(), sizeLimit="1Mi"),
        "empty-dir-within-limit": _with_empty_dir(container(), sizeLimit="3Mi"),
        "empty-dir-without-limit": _with_empty_dir(container(), sizeLimit="0"),
        "empty-dir-critical": _with_empty_dir(container(), sizeLimit="1Mi") | _CRITICAL,
        "empty-dir-in-pod-limit": _with_empty_dir(_limited("1500k")),
        "empty-dir-in-memory": _with_empty_dir(_limited("1Mi"), medium="Memory"),
        "layer-in-container-limit": {"containers": [_limited("1Mi"), _limited("9Mi", "other")]},
        "layer-in-pod-limit": {"containers": [container(), _limited("1Mi", "other")]},
        "log-in-container-limit": {"containers": [_limited("1Mi"), _limited("9Mi", "other")]},
        "log-of-finished-container": {"initContainers": [container(SETUP)], "containers": [_limited("1Mi")]},
    }
    for name, spec in pods.items():
        await session.create_pod(name, **spec)
    await session.until_started(*pods)
    # The pods that stay come first, so that they have been measured when the others are evicted.
    machine.fill(_log_file("log-of-finished-container", SETUP), 2 * MIB)
    for name in sorted(pods, reverse=True):
        if name.startswith("empty-dir"):
            machine.fill(_empty_dir(session, name) / "file", 2 * MIB)
        elif name.startswith("layer"):
            session.runtime.usage[f"{name}/target"] = Usage(layer=2 * MIB)
    machine.fill(_log_file("log-in-container-limit"), 2 * MIB)
    await _record_evictions(session, 5, list(pods))
    await session.record("stops", lambda: session.runtime.stop_timeouts)
