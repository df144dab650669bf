"""The cluster's storage pool: its base images, and a disk and a cloud-init seed for each VM."""

import re
import tempfile
from pathlib import Path

from kubeforge.providers import interface
from kubeforge.providers.libvirt import documents, model
from kubeforge.providers.libvirt.virsh import Virsh

_UPLOAD_TIMEOUT_SECONDS = 6 * 3600.0
_UNUSED_DISK_MAX_BYTES = 1 << 20
"""Bytes. A new qcow2 overlay has about 200 KiB of tables, and any boot writes more than this."""


class Pool:
    """Manages a cluster's storage pool and volumes. Any method may raise interface.ProvisionError."""

    def __init__(self, virsh: Virsh, owner: model.Owner) -> None:
        self._virsh, self._owner, self._uuid = virsh, owner, owner.uuid("/pool")

    def _volume_name(self, stem: str, extension: str) -> str:
        return f"{stem}-{self._owner.id[:8]}.{extension}"

    def exists(self) -> bool:
        return self._uuid in self._virsh.output_lines("pool-list", "--all", "--uuid")

    def _is_active(self) -> bool:
        return self._uuid in self._virsh.output_lines("pool-list", "--uuid")

    def ensure(self, directory: str) -> None:
        """Create and start the pool. An existing pool stays in its directory."""
        if self._is_active():
            return
        is_new = not self.exists()
        if is_new:
            self._virsh.send("pool-define", document=documents.pool_xml(self._owner, directory))
        self._virsh.run("pool-autostart", self._uuid)
        try:
            self._virsh.run("pool-start", "--build", self._uuid)
        except interface.ProvisionError:
            if is_new:  # so that a corrected directory takes effect
                self._virsh.run("pool-undefine", self._uuid)
            raise

    def _list_volumes(self) -> list[str]:
        return [line.split()[0] for line in self._virsh.output_lines("vol-list", self._uuid)]

    def _run_volume_command(self, command: str, name: str, *arguments: str, timeout: float = 300) -> str:
        return self._virsh.run(command, "--pool", self._uuid, "--vol", name, *arguments, timeout=timeout)

    def _volume_path(self, name: str) -> str:
        return self._run_volume_command("vol-path", name).strip()

    def _create_volume(self, name: str, size: int, base_volume: str = "") -> None:
        self._virsh.send(
            "vol-create", "--pool", self._uuid, document=documents.volume_xml(name, size, base_volume)
        )

    def _upload_volume(self, name: str, file: Path) -> None:
        self._create_volume(name, file.stat().st_size)
        self._run_volume_command("vol-upload", name, "--file", str(file), timeout=_UPLOAD_TIMEOUT_SECONDS)
        self._virsh.run("pool-refresh", self._uuid)

    def _delete_volumes(self, *names: str) -> None:
        for name in set(names).intersection(self._list_volumes()):
            self._run_volume_command("vol-delete", name)

    def _image_volume_names(self, key: str) -> tuple[str, str]:
        """The image's volume, and the one that marks its upload as complete. No VM's name has a `_`."""
        return self._volume_name(f"image_{key}", "qcow2"), self._volume_name(f"image_{key}", "complete")

    def image_size(self, key: str) -> int | None:
        """Return the virtual size of an image, or None unless it was uploaded completely."""
        if not self._is_active() or not set(self._image_volume_names(key)) <= set(self._list_volumes()):
            return None
        (volume,) = self._virsh.output_xml_documents(
            "vol-dumpxml", "--pool", self._uuid, self._image_volume_names(key)[0]
        )
        return int(volume.findtext("capacity", "0"))

    def add_image(self, key: str, file: Path) -> None:
        if self.image_size(key) is None:
            image, marker = self._image_volume_names(key)
            self._delete_volumes(image, marker)
            self._upload_volume(image, file)
            self._create_volume(marker, 1)

    def used_disk_size(self, machine: str) -> int | None:
        """Return the virtual size of a machine's disk, or None unless a VM has written to it."""
        disk = self._volume_name(machine, "qcow2")
        if not self._is_active() or disk not in self._list_volumes():
            return None
        (volume,) = self._virsh.output_xml_documents("vol-dumpxml", "--pool", self._uuid, disk)
        allocated_bytes = max(int(volume.findtext(field, "0")) for field in ("allocation", "physical"))
        return int(volume.findtext("capacity", "0")) if allocated_bytes > _UNUSED_DISK_MAX_BYTES else None

    def add_disks(self, vm: model.Vm, image_key: str, seed: bytes) -> tuple[str, str]:
        """Return the paths of the disk and a new seed. An existing disk is replaced only if it is unused."""
        disk, iso = self._volume_name(vm.name, "qcow2"), self._volume_name(vm.name, "iso")
        with tempfile.NamedTemporaryFile() as file:
            if self.used_disk_size(vm.name) is None:
                self._delete_volumes(disk)
                self._create_volume(disk, vm.disk, self._volume_path(self._image_volume_names(image_key)[0]))
            self._delete_volumes(iso)
            file.write(seed)
            file.flush()
            self._upload_volume(iso, Path(file.name))
            return self._volume_path(disk), self._volume_path(iso)

    def expand_disk(self, vm: model.Vm) -> None:
        """Expand the disk of a VM that is shut off."""
        self._run_volume_command("vol-resize", self._volume_name(vm.name, "qcow2"), f"{vm.disk}B")

    def remove_disks(self, machine: str) -> None:
        self._delete_volumes(self._volume_name(machine, "qcow2"), self._volume_name(machine, "iso"))

    def remove(self) -> list[str]:
        """Remove the cluster's volumes and the pool. Return other volumes, for which the pool is kept."""
        if not self.exists():
            return []
        if not self._is_active():
            try:
                self._virsh.run("pool-start", self._uuid)
            except interface.ProvisionError as error:
                if not re.search("No such file or directory|Not a directory", error.problem):
                    raise
                self._virsh.run("pool-undefine", self._uuid)
                return []
        self._virsh.run("pool-refresh", self._uuid)
        suffixes = tuple(self._volume_name("", extension) for extension in ("qcow2", "iso", "complete"))
        self._delete_volumes(*(name for name in self._list_volumes() if name.endswith(suffixes)))
        if foreign_volumes := self._list_volumes():
            return foreign_volumes
        for command in ("pool-destroy", "pool-delete", "pool-undefine"):
            self._virsh.run(command, self._uuid)
        return []
