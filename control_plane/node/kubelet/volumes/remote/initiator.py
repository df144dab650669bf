"""Attaches and detaches iSCSI disks using ``iscsiadm`` and sysfs.

Passwords are written directly to open-iscsi's root-only records, because all users can see command arguments.

Source: kubernetes pkg/volume/iscsi/iscsi_util.go, open-iscsi's README and usr/idbm.c (records).
"""

import asyncio
import contextlib
import glob
import logging
import os
from collections.abc import Collection, Mapping, Sequence
from typing import Final

import msgspec

from control_plane.component_base import subprocesses
from control_plane.lib.files import atomic_write
from control_plane.node.kubelet.volumes import file_systems
from control_plane.node.kubelet.volumes.payload import VolumeError

log = logging.getLogger(__name__)

_PORT: Final = "3260"
_NO_SESSIONS_EXIT_CODE: Final = 21
_SESSION_NOT_FOUND_EXIT_CODE: Final = 2
_DEVICE_SECONDS: Final = 30
_MULTIPATH_SECONDS: Final = 10
_ATTACH_ATTEMPTS: Final = 5
_LOGIN_SECONDS: Final = 150.0
_DISCOVERY: Final = "discovery.sendtargets.auth."
_SESSION: Final = "node.session.auth."
_CREDENTIALS: Final = ("username", "password", "username_in", "password_in")
_RECORD_DIRECTORIES: Final = ("etc/iscsi", "var/lib/iscsi")
"""The directories in which distributions store open-iscsi records."""
_IFACE_PREFIX: Final = "kubernetes-"


class Disk(msgspec.Struct, frozen=True, kw_only=True):
    """A target's LUN and its portals. ``initiator`` overrides the node's initiator name."""

    portals: tuple[str, ...]
    iqn: str
    lun: int
    face: str = "default"
    initiator: str = ""

    @property
    def session_iface(self) -> str:
        """The iface for sessions. A custom initiator name needs a separate iface."""
        if not self.initiator:
            return self.face
        return f"{_IFACE_PREFIX}{self.face}-{self.initiator.replace('/', '_')}"


class ChapSettings(msgspec.Struct, frozen=True, kw_only=True):
    """CHAP settings. The Secret's keys are open-iscsi setting names."""

    discovery: bool = False
    session: bool = False
    secret: Mapping[str, str] = {}


def normalize_portal(text: str) -> str:
    """Normalizes a portal by adding the default port and IPv6 brackets."""
    if text.count(":") > 1 and not text.startswith("["):
        return f"[{text}]:{_PORT}"
    return text if text.rpartition("]")[2].count(":") else f"{text}:{_PORT}"


def udev_lun(lun: int) -> str:
    """Formats a LUN as udev does in /dev/disk/by-path."""
    return str(lun) if lun < 256 else f"0x{lun & 0xFFFF:04x}{lun >> 16:04x}00000000"


class Initiator:
    """Manages iSCSI sessions and devices. ``root`` is the host's filesystem root."""

    def __init__(self, run: file_systems.Run, root: str = "/", pause: float = 1.0) -> None:
        self._run_command = run
        self._root = root
        self._poll_interval_seconds = pause

    async def portals_in_use(self, iqn: str) -> set[str]:
        """Returns the portals that have a session to the target.

        Raises: CommandError.
        """
        try:
            output = await self._run_command("iscsiadm", "-m", "session")
        except subprocesses.CommandError as error:
            if error.code == _NO_SESSIONS_EXIT_CODE:
                return set()
            raise
        rows = (line.split() for line in output.decode().splitlines())
        return {row[2].partition(",")[0] for row in rows if len(row) > 3 and row[3] == iqn}

    async def attach(self, disk: Disk, chap_settings: ChapSettings, active_portals: Collection[str]) -> str:
        """Logs in to the portals that are not in ``active_portals`` and returns the device.

        One working portal is enough. The others are retried, because a disk that is mounted through a single
        path stays without redundancy until it is detached.

        Raises: VolumeError, CommandError.
        """
        await self._create_iface(disk)
        missing_portals = [portal for portal in disk.portals if portal not in active_portals]
        reason = f"the target has no LUN {disk.lun}, or it did not appear in time"
        for attempt in range(_ATTACH_ATTEMPTS):
            for portal in tuple(missing_portals):
                try:
                    await self._log_in(disk, portal, chap_settings)
                except (subprocesses.CommandError, VolumeError) as error:
                    log.warning("iscsi: %s of %s: %s", portal, disk.iqn, error)
                    reason = str(error)
                else:
                    missing_portals.remove(portal)
            self._scan_lun(disk)
            devices = await self._wait_for_devices(disk, len(disk.portals) - len(missing_portals))
            if not devices:
                raise VolumeError(f"failed to get any path for iscsi disk, last err seen:\n{reason}")
            # Two paths are redundant already, so the other portals get only one more attempt.
            if len(devices) >= len(disk.portals) or (len(devices) > 1 and attempt > 0):
                break
        # Wait for multipathd only if there are several portals.
        for _ in range(_MULTIPATH_SECONDS if len(disk.portals) > 1 else 1):
            if multipath_device := self._find_multipath_device(devices):
                return multipath_device
            if len(devices) > 1:
                await asyncio.sleep(self._poll_interval_seconds)
        return devices[0]

    async def detach(self, disk: Disk, sessions: Mapping[str, str]) -> None:
        """Deletes the disk's devices and logs out of ``sessions``, which maps portals to ifaces.

        Raises: CommandError.
        """
        devices = self._find_devices(disk)
        if multipath_device := self._find_multipath_device(devices):
            await self._run_logging_errors("multipath", "-f", multipath_device)
        for device in devices:
            self._write_sysfs(f"sys/block/{os.path.basename(os.path.realpath(device))}/device/delete", "1")
        for portal, iface in sessions.items():
            await self._run_iscsiadm_node(disk.iqn, portal, iface, "--logout", allowed=_NO_SESSIONS_EXIT_CODE)
            await self._run_iscsiadm_node(
                disk.iqn, portal, iface, "-o", "delete", allowed=_NO_SESSIONS_EXIT_CODE
            )
        for iface in {iface for iface in sessions.values() if iface.startswith(_IFACE_PREFIX)}:
            await self._run_logging_errors("iscsiadm", "-m", "iface", "-I", iface, "-o", "delete")

    # ---- sessions

    async def _run_iscsiadm_node(
        self, iqn: str, portal: str, iface: str, *arguments: str, allowed: int = 0
    ) -> None:
        """Runs ``iscsiadm -m node``.

        Raises: CommandError unless the exit code is ``allowed``, which then also covers a lost session.
        """
        try:
            await self._run_command(
                *("iscsiadm", "-m", "node", "-p", portal, "-T", iqn, "-I", iface),
                *arguments,
                timeout=_LOGIN_SECONDS,
            )
        except subprocesses.CommandError as error:
            if not allowed or error.code not in (allowed, _SESSION_NOT_FOUND_EXIT_CODE):
                raise

    async def _run_logging_errors(self, *arguments: str) -> None:
        try:
            await self._run_command(*arguments)
        except subprocesses.CommandError as error:
            log.info("iscsi: %s", error)

    async def _create_iface(self, disk: Disk) -> None:
        """Clones the volume's iface with the custom initiator name.

        Raises: CommandError.
        """
        if not disk.initiator:
            return
        output = await self._run_command("iscsiadm", "-m", "iface", "-I", disk.face, "-o", "show")
        rows = [line.split(" = ", 1) for line in output.decode().splitlines() if line.startswith("iface.")]
        settings = {row[0]: row[1].strip() for row in rows if len(row) == 2 and "<empty>" not in row[1]}
        settings.pop("iface.iscsi_ifacename", None)
        settings["iface.initiatorname"] = disk.initiator
        iface_command = ("iscsiadm", "-m", "iface", "-I", disk.session_iface)
        await self._run_logging_errors(*iface_command, "-o", "new")
        for name, value in settings.items():
            await self._run_command(*iface_command, "-o", "update", "-n", name, "-v", value)

    async def _log_in(self, disk: Disk, portal: str, chap_settings: ChapSettings) -> None:
        """Discovers the target through a portal and logs in.

        Raises: VolumeError, CommandError.
        """
        discovery_command = (
            "iscsiadm",
            "-m",
            "discoverydb",
            "-t",
            "sendtargets",
            "-p",
            portal,
            "-I",
            disk.session_iface,
        )
        address, _, port = portal.rpartition(":")
        portal_directory = f"{address.strip('[]')},{port}"
        await self._run_logging_errors(*discovery_command, "-o", "new")
        if chap_settings.discovery:
            self._update_iscsi_record(
                f"send_targets/{portal_directory}/st_config",
                _DISCOVERY,
                chap_record_lines(_DISCOVERY, chap_settings.secret),
            )
        try:
            await self._run_command(*discovery_command, "--discover", timeout=_LOGIN_SECONDS)
        except subprocesses.CommandError:
            await self._run_logging_errors(*discovery_command, "-o", "delete")
            raise
        if chap_settings.discovery:
            # The discovery record outlives the volume, so remove the credentials from it.
            self._update_iscsi_record(
                f"send_targets/{portal_directory}/st_config", _DISCOVERY, [f"{_DISCOVERY}authmethod = None"]
            )
        if chap_settings.session:
            record = f"nodes/{disk.iqn}/{portal_directory},*/{disk.session_iface}"
            self._update_iscsi_record(record, _SESSION, chap_record_lines(_SESSION, chap_settings.secret))
        # Booting must not wait for pods' disks.
        node = (disk.iqn, portal, disk.session_iface)
        await self._run_iscsiadm_node(*node, "-o", "update", "-n", "node.startup", "-v", "manual")
        # Otherwise the login adds the devices of all LUNs, and nothing removes those of other nodes.
        with contextlib.suppress(subprocesses.CommandError):  # Old versions lack the setting.
            await self._run_iscsiadm_node(*node, "-o", "update", "-n", "node.session.scan", "-v", "manual")
        try:
            await self._run_iscsiadm_node(*node, "--login")
        except subprocesses.CommandError:
            await self._run_iscsiadm_node(*node, "-o", "delete", allowed=_NO_SESSIONS_EXIT_CODE)
            raise

    def _update_iscsi_record(self, pattern: str, prefix: str, lines: Sequence[str]) -> None:
        """Replaces settings in an open-iscsi record.

        Raises: VolumeError, OSError.
        """
        roots = (os.path.join(self._root, directory) for directory in _RECORD_DIRECTORIES)
        records = [
            (path, directory) for directory in roots for path in glob.glob(os.path.join(directory, pattern))
        ]
        if not records:
            raise VolumeError(f"open-iscsi did not create the record {pattern}")
        for path, directory in records:
            replace_settings(path, prefix, lines, os.path.join(directory, "kubernetes.new"))

    # ---- devices

    def _device_glob(self, disk: Disk, portal: str) -> str:
        """Returns a glob for the device, because hardware initiators add their address as a prefix."""
        address = portal.replace("[", "").replace("]", "")
        name = f"*ip-{address}-iscsi-{glob.escape(disk.iqn)}-lun-{udev_lun(disk.lun)}"
        return os.path.join(self._root, "dev/disk/by-path", name)

    def _find_devices(self, disk: Disk) -> list[str]:
        return [device for portal in disk.portals for device in glob.glob(self._device_glob(disk, portal))]

    def _scan_lun(self, disk: Disk) -> None:
        """Scans only this LUN, because the target's other LUNs may belong to other nodes."""
        for path in glob.glob(os.path.join(self._root, "sys/class/iscsi_session/session*/targetname")):
            with open(path, encoding="utf-8") as stream:
                if stream.read().strip() != disk.iqn:
                    continue
            parts = os.path.realpath(os.path.dirname(path)).split("/")
            host = next((component for component in parts if component.startswith("host")), "")
            self._write_sysfs(f"sys/class/scsi_host/{host}/scan", f"0 0 {disk.lun}")

    async def _wait_for_devices(self, disk: Disk, session_count: int) -> list[str]:
        """Waits for a device per session, and returns those that appear in time."""
        devices: list[str] = []
        for _ in range(_DEVICE_SECONDS):
            devices = self._find_devices(disk)
            if len(devices) >= session_count:
                break
            await asyncio.sleep(self._poll_interval_seconds)
        return devices

    def _find_multipath_device(self, devices: Sequence[str]) -> str:
        """Returns the multipath device built from these devices, if any."""
        for device in devices:
            name = os.path.basename(os.path.realpath(device))
            for slave_path in glob.glob(os.path.join(self._root, f"sys/block/dm-*/slaves/{name}")):
                multipath_device = os.path.dirname(os.path.dirname(slave_path))
                with open(os.path.join(multipath_device, "dm/uuid"), encoding="utf-8") as stream:
                    if stream.read().startswith("mpath-"):
                        return os.path.join(self._root, "dev", os.path.basename(multipath_device))
        return ""

    def _write_sysfs(self, path: str, text: str) -> None:
        """Writes to sysfs. Errors are only logged, because the device may already be gone."""
        try:
            with open(os.path.join(self._root, path), "w", encoding="utf-8") as stream:
                stream.write(text)
        except OSError as error:
            log.info("iscsi: %s: %s", path, error)


def chap_record_lines(prefix: str, secret: Mapping[str, str]) -> list[str]:
    """Builds a record's CHAP settings from a Secret.

    Raises: VolumeError.
    """
    values = {f"{prefix}{name}": secret.get(f"{prefix}{name}", "") for name in _CREDENTIALS}
    if not values[f"{prefix}username"] or not values[f"{prefix}password"]:
        raise VolumeError(f"the Secret has no {prefix}username or no {prefix}password")
    if any(set(value) & set("\r\n") for value in values.values()):
        raise VolumeError("a name or password of the Secret has a line break")
    return [f"{prefix}authmethod = CHAP", *(f"{key} = {value}" for key, value in values.items() if value)]


def replace_settings(path: str, prefix: str, lines: Sequence[str], new: str) -> None:
    """Atomically replaces a record's settings that start with ``prefix``.

    The temporary file ``new`` must be in another directory, or open-iscsi would read it as a record.

    Raises: OSError.
    """
    with open(path, encoding="utf-8") as stream:
        other_lines = [line.rstrip("\n") for line in stream if not line.startswith(prefix)]
    end = next(
        (index for index, line in enumerate(other_lines) if line.startswith("# END RECORD")), len(other_lines)
    )
    content = "\n".join([*other_lines[:end], *lines, *other_lines[end:]]) + "\n"
    with open(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w", encoding="utf-8") as stream:
        stream.write(content)
    atomic_write.replace(new, path)
