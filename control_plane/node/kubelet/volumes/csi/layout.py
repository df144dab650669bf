"""The on-disk layout of CSI volumes, and the state files needed to unmount them.

    plugins/kubernetes.io/csi/<driver>/<hash of the handle>/{vol_data.json, globalmount}  staged on the node
    pods/<uid>/volumes/kubernetes.io~csi/<name>/{vol_data.json, mount}                    published for a pod
    plugins/kubernetes.io/csi/volumeDevices/<name>/data/vol_data.json                     block volume state
    plugins/kubernetes.io/csi/volumeDevices/{staging/<name>, publish/<name>/<uid>}        block device paths
    pods/<uid>/volumeDevices/kubernetes.io~csi/<name>                                     the pod's symlink

A state file is written before the driver is called, and removed after the driver has cleaned up.

Source: kubernetes pkg/volume/csi (csi_attacher.go, csi_block.go, csi_util.go).
"""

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

_STATE_FILE = "vol_data.json"
_PLUGIN = "kubernetes.io/csi"
_ESCAPED_PLUGIN_NAME = "kubernetes.io~csi"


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
    def unique_volume_name(self) -> str:
        return volume_names.unique_volume_name(self.driver, self.handle)


class Layout:
    """Computes volume paths, and reads and writes their state files."""

    def __init__(self, root: str, node_name: str) -> None:
        self._kubelet_root_dir = root
        self._node_name = node_name
        self._staging_root = os.path.join(root, "plugins", _PLUGIN)
        self._volume_devices_dir = os.path.join(self._staging_root, "volumeDevices")

    def staging_location(self, source: sources.Source) -> VolumeLocation:
        """Returns the staging location, which all pods on the node share."""
        if source.block:
            state_dir = os.path.join(self._volume_devices_dir, source.name, "data")
            return self._build_location(
                source, os.path.join(self._volume_devices_dir, "staging", source.name), state_dir
            )
        directory = os.path.join(
            self._staging_root, source.driver, hashlib.sha256(source.handle.encode()).hexdigest()
        )
        return self._build_location(source, os.path.join(directory, "globalmount"), directory)

    def publish_location(self, source: sources.Source, uid: str) -> VolumeLocation:
        """Returns the publish location for one pod."""
        if source.block:
            state_dir = os.path.join(self._volume_devices_dir, source.name, "data")
            return self._build_location(
                source, os.path.join(self._volume_devices_dir, "publish", source.name, uid), state_dir, uid
            )
        directory = os.path.join(self._pod_plugin_directory(uid, "volumes"), source.name)
        return self._build_location(source, os.path.join(directory, "mount"), directory, uid)

    def _build_location(
        self, source: sources.Source, path: str, state_dir: str, pod: str = ""
    ) -> VolumeLocation:
        return VolumeLocation(
            name=source.name,
            driver=source.driver,
            handle=source.handle,
            lifecycle=source.lifecycle,
            path=path,
            notes=state_dir,
            pod=pod,
            block=source.block,
        )

    def _pod_plugin_directory(self, uid: str, subdirectory: str) -> str:
        return os.path.join(self._kubelet_root_dir, "pods", uid, subdirectory, _ESCAPED_PLUGIN_NAME)

    def write_state_file(self, place: VolumeLocation) -> None:
        """Writes the state file and creates the parent directories of the driver's path."""
        os.makedirs(place.notes, mode=0o750, exist_ok=True)
        os.makedirs(os.path.dirname(place.path), mode=0o750, exist_ok=True)
        data = {
            "specVolID": place.name,
            "volumeHandle": place.handle,
            "driverName": place.driver,
            "nodeName": self._node_name,
            "attachmentID": volume_names.attachment_name(place.driver, place.handle, self._node_name),
            "volumeLifecycleMode": place.lifecycle,
            **({"selinuxMountContext": place.label} if place.label else {}),
        }
        atomic_write.write(os.path.join(place.notes, _STATE_FILE), json.dumps(data).encode())

    def link_device(self, location: VolumeLocation) -> str:
        """Creates the pod's symlink to a block device and returns its path."""
        link = os.path.join(self._pod_plugin_directory(location.pod, "volumeDevices"), location.name)
        os.makedirs(os.path.dirname(link), mode=0o750, exist_ok=True)
        if not os.path.islink(link):
            os.symlink(location.path, link)
        return link

    def remove_volume_directories(self, location: VolumeLocation) -> None:
        """Removes the directories and state file of an unmounted volume.

        Raises: OSError if the path is not empty.
        """
        if location.block and location.pod:
            with contextlib.suppress(FileNotFoundError):
                os.unlink(
                    os.path.join(self._pod_plugin_directory(location.pod, "volumeDevices"), location.name)
                )
            _remove_mount_point(location.path)
            return
        _remove_mount_point(location.path)
        for name in _list_directory(location.notes):
            if name.startswith(_STATE_FILE) or atomic_write.is_temporary_file(name):
                os.unlink(os.path.join(location.notes, name))
        _remove_mount_point(location.notes)
        if location.block:
            _remove_mount_point(os.path.join(self._volume_devices_dir, "publish", location.name))
            _remove_mount_point(os.path.dirname(location.notes))

    def published_volumes(self, uid: str, *, strict: bool = False) -> list[VolumeLocation]:
        """A pod's volumes, according to their state files.

        A damaged file is logged and skipped; the next mount rewrites it. With ``strict`` it raises
        VolumeError instead while its volume is mounted, because the driver cannot be asked to unpublish it.
        """
        locations: list[VolumeLocation] = []
        directory = self._pod_plugin_directory(uid, "volumes")
        for name in _list_directory(directory):
            state_dir = os.path.join(directory, name)
            locations += self._read_state_file(
                state_dir, path=os.path.join(state_dir, "mount"), pod=uid, strict=strict
            )
        for name in _list_directory(self._pod_plugin_directory(uid, "volumeDevices")):
            state_dir = os.path.join(self._volume_devices_dir, name, "data")
            locations += self._read_state_file(
                state_dir,
                path=os.path.join(self._volume_devices_dir, "publish", name, uid),
                pod=uid,
                block=True,
                strict=strict,
            )
        return locations

    def staged_volumes(self) -> list[VolumeLocation]:
        locations: list[VolumeLocation] = []
        for driver in _list_directory(self._staging_root):
            if driver == "volumeDevices":
                continue
            for digest in _list_directory(os.path.join(self._staging_root, driver)):
                state_dir = os.path.join(self._staging_root, driver, digest)
                locations += self._read_state_file(state_dir, path=os.path.join(state_dir, "globalmount"))
        for name in _list_directory(self._volume_devices_dir):
            state_dir = os.path.join(self._volume_devices_dir, name, "data")
            locations += self._read_state_file(
                state_dir, path=os.path.join(self._volume_devices_dir, "staging", name), block=True
            )
        return locations

    def _read_state_file(
        self, state_dir: str, *, path: str, pod: str = "", block: bool = False, strict: bool = False
    ) -> Iterator[VolumeLocation]:
        try:
            with open(os.path.join(state_dir, _STATE_FILE), encoding="utf-8") as stream:
                data = json.load(stream)
            driver, handle = data["driverName"], data["volumeHandle"]
        except FileNotFoundError:
            return
        except (ValueError, KeyError, TypeError) as error:
            problem = f"state file {os.path.join(state_dir, _STATE_FILE)} is damaged ({error})"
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
            notes=state_dir,
            pod=pod,
            block=block,
            label=data.get("selinuxMountContext") or "",
        )


def _list_directory(directory: str) -> list[str]:
    try:
        return os.listdir(directory)
    except FileNotFoundError:
        return []


def _remove_mount_point(path: str) -> None:
    """Removes a mount point, which is an empty directory or a file."""
    with contextlib.suppress(FileNotFoundError):
        if os.path.isdir(path):
            os.rmdir(path)
        else:
            os.unlink(path)
