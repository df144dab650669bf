"""The Summary API and the metrics about resource usage."""

import re
from typing import Any

from control_plane.api import resources
from tests.parity.kubelet.scenarios import NAMESPACE, SETUP, container
from tests.parity.kubelet_node import machine, pressure, volumes
from tests.parity.kubelet_node.machine import MIB
from tests.parity.kubelet_node.runtime import Usage
from tests.parity.kubelet_node.session import Session

#: These depend on the machine or on the moment, so that only their presence is compared.
_VARIABLE = {"time", "startTime", "availableBytes", "inodesFree", "capacityBytes", "inodes"}
#: Without cgroups for pods, the kubelets have nothing to report here.
_FROM_CGROUPS = {"io", "process_stats", "network", "swap"}
_USAGE_METRIC = re.compile(r"(container|pod|resource)_(?!swap).*|kubelet_(volume_stats|container_log)_.*")


def _normalize(value: Any) -> Any:
    if isinstance(value, list):
        return {item["name"]: _normalize(item) for item in value}
    if not isinstance(value, dict):
        return value
    fields = {key: item for key, item in value.items() if key not in _FROM_CGROUPS}
    return {key: item is not None if key in _VARIABLE else _normalize(item) for key, item in fields.items()}


async def summary(session: Session) -> None:
    await session.start_kubelet(**pressure.SETTINGS)
    await session.client.create(resources.SECRETS, volumes.SECRET, NAMESPACE)
    await volumes.create_local_volume(session, "local", "/run/local")
    sources = {
        "disk": {"emptyDir": {}},
        "memory": {"emptyDir": {"medium": "Memory"}},
        "secret": {"secret": {"secretName": "secret"}},
        "host": {"hostPath": {"path": "/run"}},
        "claim": {"persistentVolumeClaim": {"claimName": "local"}},
    }
    session.runtime.usage["two/target"] = Usage(memory=8 * MIB, layer=MIB, inodes=5)
    await session.create_pod("waiting", **volumes.mounting({"secret": {"secretName": "missing"}}))
    await session.run_pod("two", initContainers=[container(SETUP)], containers=[container(), container("b")])
    await session.run_pod("volumes", **volumes.mounting(*sources.values()))
    for number in range(2):
        machine.fill(session.pod_directory("volumes") / f"volumes/kubernetes.io~empty-dir/v{number}/f", MIB)

    async def pods() -> dict[str, Any]:
        entries = (await session.get_from_kubelet("/stats/summary")).json()["pods"]
        by_name = {entry["podRef"]["name"]: _normalize(entry) for entry in entries}
        # The PV shares its filesystem with other files.
        by_name.get("volumes", {}).get("volume", {}).get("v4", {}).update(usedBytes=0, inodesUsed=0)
        return by_name

    async def node() -> dict[str, Any]:
        entry = (await session.get_from_kubelet("/stats/summary")).json()["node"]
        return {
            "memory": {
                key: entry["memory"][key] for key in ("availableBytes", "workingSetBytes", "rssBytes")
            },
            "fs": {key: entry["fs"][key] for key in ("capacityBytes", "inodes")},
            "runtime": _normalize(entry["runtime"]),
            "rlimit": _normalize(entry["rlimit"]),
        }

    async def samples() -> dict[str, Any]:
        texts = [(await session.get_from_kubelet(path)).text for path in ("/metrics", "/metrics/resource")]
        lines = (line.split() for line in "".join(texts).splitlines() if _USAGE_METRIC.fullmatch(line))
        return {name: bool(re.search("start_time|volume", name)) or float(value) for name, value, *_ in lines}

    async def has_measured_volumes() -> bool:
        measured = (await pods()).get("volumes", {}).get("volume", {})
        return len(measured) == 4 and measured["v0"]["usedBytes"] >= MIB

    await session.until(has_measured_volumes)
    await session.record("pods", pods, 4)
    await session.record("node", node)
    await session.record("metrics", samples)
