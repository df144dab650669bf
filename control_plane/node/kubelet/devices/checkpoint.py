"""Tracks which devices are allocated to which containers, in a checkpoint that survives restarts.

Source: kubernetes pkg/kubelet/cm/devicemanager/pod_devices.go.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping

import msgspec

from control_plane.lib.files import atomic_write

log = logging.getLogger(__name__)


class DeviceAllocation(msgspec.Struct, frozen=True):
    """A container's devices of one resource. ``answer`` is the plugin's Allocate response."""

    devices: tuple[str, ...]
    answer: bytes


Containers = dict[str, dict[str, DeviceAllocation]]
"""Allocations by container name and resource."""


class _File(msgspec.Struct, frozen=True):
    resources: tuple[str, ...] = ()
    pods: dict[str, Containers] = {}
    unknown: frozenset[str] = frozenset()


class AllocationCheckpoint:
    """The checkpoint of device allocations and of the ``resources`` that plugins have offered.

    ``unknown`` holds the UIDs of pods whose allocations were lost with a damaged checkpoint. ``pods_on_disk``
    lists the pods that this can affect.
    """

    def __init__(self, path: str, pods_on_disk: Callable[[], Iterable[str]] = tuple) -> None:
        self._path = path
        found = self._read(pods_on_disk)
        self.resources = found.resources
        self.unknown = found.unknown
        self._pods = found.pods

    def _read(self, pods_on_disk: Callable[[], Iterable[str]]) -> _File:
        try:
            with open(self._path, "rb") as stream:
                return msgspec.json.decode(stream.read(), type=_File)
        except FileNotFoundError:
            return _File()
        except msgspec.DecodeError as error:
            log.error("checkpoint %s is damaged (%s); recreate the pods that use devices", self._path, error)
            return _File(unknown=frozenset(pods_on_disk()))

    def save(self, resources: Collection[str]) -> None:
        """Writes the checkpoint.

        Raises: OSError.
        """
        names = tuple(sorted(resources))
        atomic_write.write(self._path, msgspec.json.encode(_File(names, self._pods, self.unknown)))
        self.resources = names

    def of(self, uid: str) -> Mapping[str, Mapping[str, DeviceAllocation]]:
        """Returns a pod's allocations by container and resource."""
        return self._pods.get(uid, {})

    def give(self, uid: str, container: str, resource: str, given: DeviceAllocation) -> None:
        self._pods.setdefault(uid, {}).setdefault(container, {})[resource] = given

    def forget(self, uid: str) -> None:
        self._pods.pop(uid, None)
        self.unknown -= {uid}

    def keep(self, uids: Collection[str]) -> None:
        """Frees the devices of all pods except ``uids``."""
        self.unknown &= frozenset(uids)
        for uid in [uid for uid in self._pods if uid not in uids]:
            del self._pods[uid]

    def in_use(self, resource: str) -> set[str]:
        return {device for given in self._all(resource) for device in given.devices}

    def holders(self, resource: str) -> set[str]:
        """Returns the UIDs of the pods that hold devices of a resource."""
        return {uid for uid, pod in self._pods.items() if any(resource in one for one in pod.values())}

    def _all(self, resource: str) -> Iterator[DeviceAllocation]:
        for containers in self._pods.values():
            for resources in containers.values():
                if resource in resources:
                    yield resources[resource]
