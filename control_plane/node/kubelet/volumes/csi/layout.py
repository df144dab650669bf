"""The on-disk layout of CSI volumes, and the state files needed to unmount them.

    plugins/kubernetes.io/csi/<driver>/<hash of the handle>/{vol_data.json, globalmount}  staged on the node
    pods/<uid>/volumes/kubernetes.io~csi/<name>/{vol_data.json, mount}                    published for a pod
    plugins/kubernetes.io/csi/volumeDevices/<name>/data/vol_data.json                     block volume state
    plugins/kubernetes.io/csi/volumeDevices/{staging/<name>, publish/<name>/<uid>}        block device paths
    pods/<uid>/volumeDevices/kubernetes.io~csi/<name>                                     the pod's symlink

A state file is written before the driver is called, and removed after the driver has cleaned up.

Source: kubernetes pkg/volume/csi (csi_attacher.go, csi_block.go, csi_util.go).
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import logging
import os
from collections.abc import Iterator

import msgspec

from control_plane.api import volume_names
from control_plane.lib.files import atomic_write
from control_plane.node.kubelet.volumes import mounts
from control_plane.node.kubelet.volumes.csi import source as sources
from control_plane.node.kubelet.volumes.payload import VolumeError

log = logging.getLogger(__name__)

_DATA = "vol_data.json"
_PLUGIN = "kubernetes.io/csi"
_ESCAPED = "kubernetes.io~csi"


class VolumeLocation(msgspec.Struct, frozen=True, kw_only=True):
    """A staged or published volume as recorded on disk.

    ``path`` is passed to the driver, ``pod`` is empty for a staged volume, and ``label`` is the SELinux mount
    label.
    """

    name: str
    driver: str
    handle: str
    lifecycle: str
    path: str
    notes: str
    pod: str = ""
    block: bool = False
    label: str = ""

    @property
    def unique_name(self) -> str:
        return volume_names.unique(self.driver, self.handle)


class Layout:
    """Computes volume paths, and reads and writes their state files."""

    def __init__(self, root: str, node_name: str) -> None:
        self._root = root
        self._node_name = node_name
        self._staged = os.path.join(root, "plugins", _PLUGIN)
        self._devices = os.path.join(self._staged, "volumeDevices")

    def staging(self, source: sources.Source) -> VolumeLocation:
        """Returns the staging location, which all pods on the node share."""
        if source.block:
            notes = os.path.join(self._devices, source.name, "data")
            return self._place(source, os.path.join(self._devices, "staging", source.name), notes)
        folder = os.path.join(self._staged, source.driver, hashlib.sha256(source.handle.encode()).hexdigest())
        return self._place(source, os.path.join(folder, "globalmount"), folder)

    def target(self, source: sources.Source, uid: str) -> VolumeLocation:
        """Returns the publish location for one pod."""
        if source.block:
            notes = os.path.join(self._devices, source.name, "data")
            return self._place(source, os.path.join(self._devices, "publish", source.name, uid), notes, uid)
        folder = os.path.join(self._pod(uid, "volumes"), source.name)
        return self._place(source, os.path.join(folder, "mount"), folder, uid)

    def _place(self, source: sources.Source, path: str, notes: str, pod: str = "") -> VolumeLocation:
        return VolumeLocation(
            name=source.name,
            driver=source.driver,
            handle=source.handle,
            lifecycle=source.lifecycle,
            path=path,
            notes=notes,
            pod=pod,
            block=source.block,
        )

    def _pod(self, uid: str, kind: str) -> str:
        return os.path.join(self._root, "pods", uid, kind, _ESCAPED)

    def note(self, place: VolumeLocation) -> None:
        """Writes the state file and creates the parent directories of the driver's path."""
        os.makedirs(place.notes, mode=0o750, exist_ok=True)
        os.makedirs(os.path.dirname(place.path), mode=0o750, exist_ok=True)
        data = {
            "specVolID": place.name,
            "volumeHandle": place.handle,
            "driverName": place.driver,
            "nodeName": self._node_name,
            "attachmentID": volume_names.attachment(place.driver, place.handle, self._node_name),
            "volumeLifecycleMode": place.lifecycle,
            **({"selinuxMountContext": place.label} if place.label else {}),
        }
        atomic_write.write(os.path.join(place.notes, _DATA), json.dumps(data).encode())

    def link_device(self, place: VolumeLocation) -> str:
        """Creates the pod's symlink to a block device and returns its path."""
        link = os.path.join(self._pod(place.pod, "volumeDevices"), place.name)
        os.makedirs(os.path.dirname(link), mode=0o750, exist_ok=True)
        if not os.path.islink(link):
            os.symlink(place.path, link)
        return link

    def forget(self, place: VolumeLocation) -> None:
        """Removes the directories and state file of an unmounted volume.

        Raises: OSError if the path is not empty.
        """
        if place.block and place.pod:
            with contextlib.suppress(FileNotFoundError):
                os.unlink(os.path.join(self._pod(place.pod, "volumeDevices"), place.name))
            _remove(place.path)
            return
        _remove(place.path)
        for name in _names(place.notes):
            if name.startswith(_DATA) or atomic_write.is_temporary(name):
                os.unlink(os.path.join(place.notes, name))
        _remove(place.notes)
        if place.block:
            _remove(os.path.join(self._devices, "publish", place.name))
            _remove(os.path.dirname(place.notes))

    def published(self, uid: str, *, strict: bool = False) -> list[VolumeLocation]:
        """A pod's volumes, according to their state files.

        A damaged file is logged and skipped; the next mount rewrites it. With ``strict`` it raises
        VolumeError instead while its volume is mounted, because the driver cannot be asked to unpublish it.
        """
        found: list[VolumeLocation] = []
        folder = self._pod(uid, "volumes")
        for name in _names(folder):
            notes = os.path.join(folder, name)
            found += self._read(notes, path=os.path.join(notes, "mount"), pod=uid, strict=strict)
        for name in _names(self._pod(uid, "volumeDevices")):
            notes = os.path.join(self._devices, name, "data")
            found += self._read(
                notes,
                path=os.path.join(self._devices, "publish", name, uid),
                pod=uid,
                block=True,
                strict=strict,
            )
        return found

    def staged(self) -> list[VolumeLocation]:
        found: list[VolumeLocation] = []
        for driver in _names(self._staged):
            if driver == "volumeDevices":
                continue
            for digest in _names(os.path.join(self._staged, driver)):
                notes = os.path.join(self._staged, driver, digest)
                found += self._read(notes, path=os.path.join(notes, "globalmount"))
        for name in _names(self._devices):
            notes = os.path.join(self._devices, name, "data")
            found += self._read(notes, path=os.path.join(self._devices, "staging", name), block=True)
        return found

    def _read(
        self, notes: str, *, path: str, pod: str = "", block: bool = False, strict: bool = False
    ) -> Iterator[VolumeLocation]:
        try:
            with open(os.path.join(notes, _DATA), encoding="utf-8") as stream:
                data = json.load(stream)
            driver, handle = data["driverName"], data["volumeHandle"]
        except FileNotFoundError:
            return
        except (ValueError, KeyError, TypeError) as error:
            problem = f"state file {os.path.join(notes, _DATA)} is damaged ({error})"
            if strict and mounts.mount_points_below(path):
                raise VolumeError(f"{problem}: unmount {path} to let the pod be deleted") from error
            log.error("%s", problem)
            return
        yield VolumeLocation(
            # Older kubelets omitted these two fields for staged volumes.
            name=data.get("specVolID") or "",
            lifecycle=data.get("volumeLifecycleMode") or sources.PERSISTENT,
            driver=driver,
            handle=handle,
            path=path,
            notes=notes,
            pod=pod,
            block=block,
            label=data.get("selinuxMountContext") or "",
        )


def _names(folder: str) -> list[str]:
    try:
        return os.listdir(folder)
    except FileNotFoundError:
        return []


def _remove(path: str) -> None:
    """Removes a mount point, which is an empty directory or a file."""
    with contextlib.suppress(FileNotFoundError):
        if os.path.isdir(path):
            os.rmdir(path)
        else:
            os.unlink(path)
