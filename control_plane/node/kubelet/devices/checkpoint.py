"""Tracks which devices are allocated to which containers, in a checkpoint that survives restarts.

Source: kubernetes pkg/kubelet/cm/devicemanager/pod_devices.go.
"""

import logging
import os
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping

import msgspec

from control_plane.lib.files import atomic_write
from control_plane.node.kubelet import newest_checkpoint

log = logging.getLogger(__name__)


class DeviceAllocation(msgspec.Struct, frozen=True):
    """A container's devices of one resource. ``answer`` is the plugin's Allocate response.

    ``boot_id`` identifies the boot of the machine in which the devices were last known to work.
    """

    devices: tuple[str, ...]
    answer: bytes
    boot_id: str = ""


type Containers = dict[str, dict[str, DeviceAllocation]]
"""Allocations by container name and resource."""


class _CheckpointFile(msgspec.Struct, frozen=True):
    resources: tuple[str, ...] = ()
    pods: dict[str, Containers] = {}
    unknown: frozenset[str] = frozenset()


class _UpstreamEntry(msgspec.Struct):
    pod: str = msgspec.field(name="PodUID")
    container: str = msgspec.field(name="ContainerName")
    resource: str = msgspec.field(name="ResourceName")
    devices_by_numa_node: dict[str, list[str]] = msgspec.field(name="DeviceIDs")
    answer: bytes | None = msgspec.field(name="AllocResp")


class _UpstreamData(msgspec.Struct, rename="pascal"):
    pod_device_entries: list[_UpstreamEntry] | None = None
    registered_devices: dict[str, list[str] | None] | None = None


class _UpstreamFile(msgspec.Struct, rename="pascal"):
    data: _UpstreamData


def _parse_upstream_checkpoint(text: bytes) -> _CheckpointFile:
    """Converts the checkpoint of upstream's kubelet, whose pods keep running when a node is adopted."""
    data = msgspec.json.decode(text, type=_UpstreamFile).data
    resources, pods = set(data.registered_devices or ()), dict[str, Containers]()
    for entry in data.pod_device_entries or ():
        devices = sorted({device for group in entry.devices_by_numa_node.values() for device in group})
        allocation = DeviceAllocation(tuple(devices), entry.answer or b"")
        pods.setdefault(entry.pod, {}).setdefault(entry.container, {})[entry.resource] = allocation
        resources.add(entry.resource)
    return _CheckpointFile(tuple(sorted(resources)), pods)


class AllocationCheckpoint:
    """The checkpoint of device allocations and of the ``resources`` that plugins have offered.

    ``untracked_pod_uids`` holds the UIDs of pods whose allocations were lost with a damaged checkpoint.
    ``pods_on_disk`` lists the pods that this can affect.
    """

    def __init__(self, path: str, pods_on_disk: Callable[[], Iterable[str]] = tuple) -> None:
        self._checkpoint_path = path
        saved_allocations = self._read_checkpoint(pods_on_disk)
        self.resource_names = saved_allocations.resources
        self.untracked_pod_uids = saved_allocations.unknown
        self._allocations_by_pod = saved_allocations.pods

    def _read_checkpoint(self, pods_on_disk: Callable[[], Iterable[str]]) -> _CheckpointFile:
        upstream = os.path.join(os.path.dirname(self._checkpoint_path), "kubelet_internal_checkpoint")
        path = newest_checkpoint.choose(self._checkpoint_path, upstream)
        try:
            with open(path, "rb") as stream:
                text = stream.read()
            return (
                _parse_upstream_checkpoint(text)
                if path == upstream
                else msgspec.json.decode(text, type=_CheckpointFile)
            )
        except FileNotFoundError:
            return _CheckpointFile()
        except msgspec.DecodeError as error:
            log.error("checkpoint %s is damaged (%s); recreate the pods that use devices", path, error)
            return _CheckpointFile(unknown=frozenset(pods_on_disk()))

    def save(self, resources: Collection[str]) -> None:
        """Writes the checkpoint.

        Raises: OSError.
        """
        names = tuple(sorted(resources))
        atomic_write.write(
            self._checkpoint_path,
            msgspec.json.encode(_CheckpointFile(names, self._allocations_by_pod, self.untracked_pod_uids)),
        )
        self.resource_names = names

    def pod_allocations(self, uid: str) -> Mapping[str, Mapping[str, DeviceAllocation]]:
        """Returns a pod's allocations by container and resource."""
        return self._allocations_by_pod.get(uid, {})

    def record_allocation(
        self, uid: str, container: str, resource: str, allocation: DeviceAllocation
    ) -> None:
        self._allocations_by_pod.setdefault(uid, {}).setdefault(container, {})[resource] = allocation

    def remove_pod(self, uid: str) -> None:
        self._allocations_by_pod.pop(uid, None)
        self.untracked_pod_uids -= {uid}

    def retain_pods(self, uids: Collection[str]) -> None:
        """Frees the devices of all pods except ``uids``."""
        self.untracked_pod_uids &= frozenset(uids)
        for uid in [uid for uid in self._allocations_by_pod if uid not in uids]:
            del self._allocations_by_pod[uid]

    def allocated_devices(self, resource: str) -> set[str]:
        return {
            device for allocation in self._resource_allocations(resource) for device in allocation.devices
        }

    def pods_holding(self, resource: str) -> set[str]:
        """Returns the UIDs of the pods that hold devices of a resource."""
        return {
            uid
            for uid, pod in self._allocations_by_pod.items()
            if any(resource in resources for resources in pod.values())
        }

    def _resource_allocations(self, resource: str) -> Iterator[DeviceAllocation]:
        for containers in self._allocations_by_pod.values():
            for resources in containers.values():
                if resource in resources:
                    yield resources[resource]
