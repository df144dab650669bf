"""The commands that a node runs for NFS and iSCSI volumes. A directory stands in for its files."""

from __future__ import annotations

import os
import re
import threading
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from control_plane.api.meta import Object
from control_plane.component_base.subprocesses import CommandError
from control_plane.node.kubelet.volumes import mounts
from control_plane.node.kubelet.volumes.payload import VolumeError
from control_plane.node.kubelet.volumes.remote import host, initiator, iscsi, nfs, volumes

IQN = "iqn.2026-01.test:disk"
PORTALS = ("10.0.0.1:3260", "10.0.0.2:3260")
SECRET = {
    "node.session.auth.username": "node",
    "node.session.auth.password": "very secret",
    "discovery.sendtargets.auth.username": "finder",
    "discovery.sendtargets.auth.password": "quite secret",
}


class Machine:
    """Records commands and imitates open-iscsi, mount and udev.

    The portals in ``dead_portals`` do not respond. ``finders`` has the passwords used for target discovery.
    """

    def __init__(self, root: Path) -> None:
        self.root = root
        self.commands: list[str] = []
        self.mounted: set[str] = set()
        self.sessions: set[str] = set()
        self.dead_portals: set[str] = set()
        self.finders: set[str] = set()
        (root / "dev/disk/by-path").mkdir(parents=True)
        (root / "etc/iscsi").mkdir(parents=True)

    async def __call__(self, *command: str, timeout: float = 0) -> bytes:
        self.commands.append(" ".join(command).replace(str(self.root), ""))
        if command[0] == "mount":
            self.mounted.add(command[-1])
        elif command[0] == "umount":
            self.mounted.discard(command[-1])
        elif command[0] == "blkid":
            return b"TYPE=ext4\n"
        elif command[0] == "iscsiadm":
            return self._iscsiadm(command)
        return b""

    def _iscsiadm(self, command: tuple[str, ...]) -> bytes:
        if command[1:] == ("-m", "session"):
            if not self.sessions:
                raise CommandError(command, 21, "iscsiadm: No active sessions.")
            rows = sorted(f"tcp: [1] {portal},1 {IQN} (non-flash)\n" for portal in self.sessions)
            return "".join(rows).encode()
        if command[2] == "iface":
            return b"# BEGIN RECORD\niface.iscsi_ifacename = default\niface.transport_name = tcp\n"
        portal = command[command.index("-p") + 1]
        address, _, port = portal.rpartition(":")
        if "--discover" in command:
            text = (self.root / f"etc/iscsi/send_targets/{address},{port}/st_config").read_text()
            self.finders.update(re.findall(r"discovery.sendtargets.auth.password = (.*)", text))
            if portal in self.dead_portals:
                raise CommandError(command, 4, "connection timed out")
            self._write_iscsi_record(
                f"nodes/{IQN}/{address},{port},1/{command[command.index('-I') + 1]}", "node"
            )
        elif command[2] == "discoverydb" and command[-1] == "new":
            self._write_iscsi_record(f"send_targets/{address},{port}/st_config", "discovery")
        elif "--login" in command:
            self.sessions.add(portal)
            (self.root / f"dev/disk/by-path/ip-{portal}-iscsi-{IQN}-lun-7").touch()
        elif "--logout" in command:
            if portal not in self.sessions:
                raise CommandError(command, 21, "No matching sessions found")
            self.sessions.discard(portal)
            (self.root / f"dev/disk/by-path/ip-{portal}-iscsi-{IQN}-lun-7").unlink()
        return b""

    def _write_iscsi_record(self, name: str, kind: str) -> None:
        path = self.root / "etc/iscsi" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        settings = f"{kind}.name = x\nnode.session.auth.authmethod = None\n"
        path.write_text(f"# BEGIN RECORD 2.1\n{settings}# END RECORD\n")


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    fake_machine = Machine(tmp_path)
    monkeypatch.setattr(host, "need", lambda tool: None)
    monkeypatch.setattr(
        mounts,
        "mount_points_below",
        lambda path: [point for point in fake_machine.mounted if Path(point).is_relative_to(path)],
    )
    return fake_machine


@pytest.fixture
def remote(machine: Machine) -> volumes.RemoteVolumes:
    async def secret(namespace: str, name: str) -> Mapping[str, str]:
        assert (namespace, name) == ("d", "chap")
        return SECRET

    remote_volumes = volumes.RemoteVolumes(str(machine.root), secret, machine)
    remote_volumes._iscsi_volumes = iscsi.IscsiVolumes(
        str(machine.root), machine, initiator.Initiator(machine, str(machine.root), pause=0)
    )
    return remote_volumes


def _pod(uid: str, **spec: Any) -> Object:
    return {"metadata": {"namespace": "d", "name": "p", "uid": uid}, "spec": spec}


async def test_an_nfs_volume_is_mounted_once_with_its_options(
    machine: Machine, remote: volumes.RemoteVolumes
) -> None:
    spec = {"nfs": {"server": "fd00::1", "path": "/data"}, "mountOptions": ["nfsvers=4.2", "hard"]}
    for _ in range(2):
        target = await remote.mount(_pod("u"), "pv", spec, read_only=True)
    assert target == f"{machine.root}/pods/u/volumes/kubernetes.io~nfs/pv"
    await remote.mount(_pod("u"), "plain", {"nfs": {"server": "files", "path": "/"}})
    directory = "/pods/u/volumes/kubernetes.io~nfs"
    assert machine.commands == [
        f"mount -t nfs -o ro,nfsvers=4.2,hard [fd00::1]:/data {directory}/pv",
        f"mount -t nfs files:/ {directory}/plain",
    ]
    await remote.unmount_pod("u")
    assert not machine.mounted
    with pytest.raises(VolumeError, match="cannot be a block device"):
        await remote.mount(_pod("u"), "pv", spec, device=True)


def _iscsi_volume(**fields: Any) -> Object:
    first, second = PORTALS
    return {"iscsi": {"targetPortal": "10.0.0.1", "portals": [first, second], "iqn": IQN, "lun": 7, **fields}}


async def test_iscsi_disk_is_attached_for_first_pod_and_detached_after_last(
    machine: Machine, remote: volumes.RemoteVolumes
) -> None:
    spec = _iscsi_volume(chapAuthSession=True, chapAuthDiscovery=True, secretRef={"name": "chap"})
    for uid in ("a", "a", "b"):
        await remote.mount(_pod(uid), "pv", spec)
    node = f"iscsiadm -m node -p {PORTALS[0]} -T {IQN} -I default"
    discovery_command = f"iscsiadm -m discoverydb -t sendtargets -p {PORTALS[0]} -I default"
    assert machine.commands[:6] == [
        "iscsiadm -m session",
        f"{discovery_command} -o new",
        f"{discovery_command} --discover",
        f"{node} -o update -n node.startup -v manual",
        f"{node} --login",
        f"iscsiadm -m discoverydb -t sendtargets -p {PORTALS[1]} -I default -o new",
    ]
    assert sum("--login" in command for command in machine.commands) == 2
    assert sum(command.startswith("mount -t ext4") for command in machine.commands) == 1
    # Nobody sees the passwords but root.
    assert not any("secret" in command for command in machine.commands)
    record = machine.root / f"etc/iscsi/nodes/{IQN}/10.0.0.1,3260,1/default"
    assert "node.session.auth.authmethod = CHAP\nnode.session.auth.username = node\n" in record.read_text()
    assert "authmethod = None" not in record.read_text() and record.stat().st_mode & 0o777 == 0o600
    config_path = machine.root / "etc/iscsi/send_targets/10.0.0.1,3260/st_config"
    assert machine.finders == {"quite secret"} and "secret" not in config_path.read_text()

    await remote.unmount_pod("a")
    assert machine.sessions == set(PORTALS)
    # Another kubelet finds what this one has left.
    await volumes.RemoteVolumes(str(machine.root), volumes.reject_secret_lookup, machine).unmount_pod(
        "nobody"
    )
    await remote.unmount_pod("b")
    assert machine.sessions == set() and not machine.mounted
    assert not os.listdir(machine.root / "plugins/kubernetes.io/iscsi")


async def test_iscsi_disk_from_upstream_kubelet_is_adopted_and_unmounted(machine, remote):
    staged = machine.root / f"plugins/kubernetes.io/iscsi/iface-default/{PORTALS[0]}-{IQN}-lun-7"
    staged.mkdir(parents=True)
    (staged / "iscsi.json").touch()
    machine.mounted |= {str(staged), f"{machine.root}/pods/a/volumes/kubernetes.io~iscsi/pv"}
    machine.sessions |= set(PORTALS)
    for portal in PORTALS:
        (machine.root / f"dev/disk/by-path/ip-{portal}-iscsi-{IQN}-lun-7").touch()

    await remote.mount(_pod("a"), "pv", _iscsi_volume())
    assert not [command for command in machine.commands if command.startswith(("mount", "fsck", "mkfs"))]
    await remote.unmount_pod("a")
    assert not machine.mounted and not staged.exists()


async def test_preexisting_iscsi_sessions_are_not_logged_out(
    machine: Machine, remote: volumes.RemoteVolumes
) -> None:
    machine.sessions.add(PORTALS[0])
    (machine.root / f"dev/disk/by-path/ip-{PORTALS[0]}-iscsi-{IQN}-lun-7").touch()
    await remote.mount(_pod("a"), "pv", _iscsi_volume())
    await remote.unmount_pod("a")
    assert machine.sessions == {PORTALS[0]}


async def test_iscsi_mount_succeeds_if_one_portal_responds(
    machine: Machine, remote: volumes.RemoteVolumes
) -> None:
    machine.dead_portals.add(PORTALS[0])
    await remote.mount(_pod("a"), "pv", _iscsi_volume())
    machine.dead_portals.add(PORTALS[1])
    with pytest.raises(VolumeError, match=r"failed to get any path .*\n.*connection timed out"):
        await remote.mount(_pod("a"), "other", _iscsi_volume(lun=8, initiatorName="iqn.2026-01.test:other"))
    iscsi_interface = "kubernetes-default-iqn.2026-01.test:other"
    assert (
        f"iscsiadm -m iface -I {iscsi_interface} -o update -n iface.initiatorname -v iqn.2026-01.test:other"
        in machine.commands
    )
    await remote.unmount_pod("a")
    assert machine.sessions == set()


async def test_iscsi_block_volume_returns_device_without_mounting(
    machine: Machine, remote: volumes.RemoteVolumes
) -> None:
    path = await remote.mount(_pod("a"), "pv", _iscsi_volume(), device=True)
    assert path == f"{machine.root}/dev/disk/by-path/ip-{PORTALS[0]}-iscsi-{IQN}-lun-7"
    assert not machine.mounted


async def test_iscsi_disk_is_mounted_with_selinux_label_of_first_pod(
    machine: Machine, remote: volumes.RemoteVolumes
) -> None:
    await remote.mount(_pod("a"), "pv", _iscsi_volume(), labels=["u:r:t:s0:c1,c2"])
    mounted = [command for command in machine.commands if command.startswith("mount -t ext4")]
    assert len(mounted) == 1 and 'context="u:r:t:s0:c1,c2"' in mounted[0]
    await remote.mount(_pod("b"), "pv", _iscsi_volume(), labels=["u:r:t:s0:c1,c2"])
    with pytest.raises(VolumeError, match="conflicting SELinux labels of volume pv"):
        await remote.mount(_pod("c"), "pv", _iscsi_volume(), labels=())
    # The machine was started anew without SELinux.
    other_volumes = volumes.RemoteVolumes(str(machine.root), volumes.reject_secret_lookup, machine)
    other_volumes._iscsi_volumes = remote._iscsi_volumes
    await other_volumes.mount(_pod("c"), "pv", _iscsi_volume())


async def test_iscsi_chap_requires_secret(remote: volumes.RemoteVolumes) -> None:
    with pytest.raises(VolumeError, match="secretRef names no Secret"):
        await remote.mount(_pod("a"), "pv", _iscsi_volume(chapAuthSession=True))


@pytest.mark.parametrize(
    ("text", "portal"),
    [
        ("10.0.0.1", "10.0.0.1:3260"),
        ("10.0.0.1:860", "10.0.0.1:860"),
        ("fd00::1", "[fd00::1]:3260"),
        ("[fd00::1]", "[fd00::1]:3260"),
        ("[fd00::1]:860", "[fd00::1]:860"),
    ],
)
def test_iscsi_portal_gets_default_port(text: str, portal: str) -> None:
    assert initiator.normalize_portal(text) == portal


def test_iscsi_lun_is_formatted_like_udev() -> None:
    assert [initiator.udev_lun(lun) for lun in (0, 255, 256)] == ["0", "255", "0x0100000000000000"]


def test_missing_mount_tool_error_names_its_package(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(host, "_MORE", str(tmp_path))
    with pytest.raises(
        VolumeError, match=r"mount\.nfs is not installed on this node; install the package nfs-common"
    ):
        host.need("mount.nfs")


async def test_hung_nfs_server_has_only_one_pending_call(tmp_path: Path) -> None:
    questions, comes_back, calls = host.BlockingCalls(seconds=0.01), threading.Event(), []

    def wait() -> str:
        calls.append(1)
        comes_back.wait(30)
        return "here"

    for _ in range(3):
        with pytest.raises(VolumeError, match="does not respond"):
            await questions.run_with_timeout("/mnt", wait)
    pending = questions._pending_calls_by_path["/mnt"]
    comes_back.set()
    assert await pending == "here" and len(calls) == 1
    blocking_calls = host.BlockingCalls()
    assert await blocking_calls.run_with_timeout("/mnt", lambda: "there") == "there"
    with pytest.raises(VolumeError, match="No such file"):
        await blocking_calls.run_with_timeout("/mnt", lambda: os.statvfs(tmp_path / "missing"))


def test_nfs_mount_source_is_server_colon_path() -> None:
    assert nfs.format_export({"server": "10.0.0.1", "path": "/a b"}) == "10.0.0.1:/a b"


async def test_logout_of_a_lost_iscsi_session_does_not_block_the_unmount() -> None:
    commands = []

    async def run(*command: str, timeout: float = 0) -> bytes:
        commands.append(command[-1])
        if command[-1] == "--logout":
            raise CommandError(command, 2, "session not found")
        return b""

    disk = initiator.Disk(portals=(), iqn=IQN, lun=7)
    await initiator.Initiator(run).detach(disk, {PORTALS[0]: "default"})
    assert commands == ["--logout", "delete"]
