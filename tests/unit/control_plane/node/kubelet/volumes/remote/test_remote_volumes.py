"""The commands that a node runs for NFS and iSCSI volumes. A directory stands in for its files."""

import asyncio
import json
import os
import re
import threading
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from control_plane.api.meta import Object
from control_plane.component_base.subprocesses import CommandError
from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet.volumes import mounts
from control_plane.node.kubelet.volumes.payload import VolumeError
from control_plane.node.kubelet.volumes.remote import host, initiator, iscsi, nfs, volumes
from tests.unit.control_plane.node.kubelet.iscsi_machine import IQN, PORTALS, SECRET, Machine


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


async def test_nfs_pv_in_two_volumes_of_a_pod_is_mounted_once(machine: Machine) -> None:
    async def run_slowly(*command: str, **options: Any) -> Any:
        await FakeClock.settle()
        return await machine(*command, **options)

    remote = volumes.RemoteVolumes(str(machine.root), volumes.reject_secret_lookup, run_slowly)
    spec = {"nfs": {"server": "files", "path": "/"}}
    await asyncio.gather(*(remote.mount(_pod("u"), "pv", spec) for _ in range(2)))
    assert machine.commands == ["mount -t nfs files:/ /pods/u/volumes/kubernetes.io~nfs/pv"]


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
    assert machine.commands[:7] == [
        "iscsiadm -m session",
        f"{discovery_command} -o new",
        f"{discovery_command} --discover",
        f"{node} -o update -n node.startup -v manual",
        f"{node} -o update -n node.session.scan -v manual",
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


def _commands_that_write(machine: Machine) -> list[str]:
    return [
        command
        for command in machine.commands
        if command.startswith(("fsck", "mkfs"))
        or (command.startswith("mount ") and not re.search(r"[ ,]ro[ ,](?!.*\brw\b)", command))
    ]


@pytest.mark.parametrize(
    ("spec", "read_only"),
    [
        pytest.param(_iscsi_volume(), True, id="pod"),
        pytest.param(_iscsi_volume(readOnly=True), False, id="source"),
        pytest.param({**_iscsi_volume(), "mountOptions": ["noatime,ro"]}, False, id="option"),
        pytest.param({**_iscsi_volume(), "mountOptions": ["rw"]}, True, id="conflicting-option"),
    ],
)
async def test_read_only_iscsi_disk_is_never_checked_formatted_or_mounted_writable(
    machine, remote, spec, read_only
):
    machine.blkid_output = b""
    with pytest.raises(VolumeError, match="cannot mount unformatted disk"):
        await remote.mount(_pod("a"), "pv", spec, read_only=read_only)
    machine.blkid_output = b"TYPE=ext4\n"
    assert await remote.mount(_pod("a"), "pv", spec, read_only=read_only) in machine.mounted
    assert not _commands_that_write(machine)


async def test_mount_option_cannot_make_a_read_only_nfs_volume_writable(machine, remote):
    spec = {"nfs": {"server": "files", "path": "/"}, "mountOptions": ["rw", "hard"]}
    assert await remote.mount(_pod("a"), "pv", spec, read_only=True) in machine.mounted
    assert not _commands_that_write(machine)


async def test_servers_that_use_the_same_iqn_have_separate_disks(machine, remote):
    for uid, portal in zip("ab", PORTALS, strict=True):
        await remote.mount(_pod(uid), "pv", {"iscsi": {"targetPortal": portal, "iqn": IQN, "lun": 7}})
    devices = [command.split()[-2] for command in machine.commands if command.startswith("mount -t ext4")]
    assert devices == [f"/dev/disk/by-path/ip-{portal}-iscsi-{IQN}-lun-7" for portal in PORTALS]
    for uid in "ab":
        await remote.unmount_pod(uid)
    assert not machine.sessions and not machine.mounted


class NodeStatus:
    """The kubelet's side of a Node. The test acts as the attach/detach controller."""

    def __init__(self, machine: Machine) -> None:
        self.attached = asyncio.Event()
        self.volumes = volumes.RemoteVolumes(str(machine.root), volumes.reject_secret_lookup, machine, self)
        self.volumes._iscsi_volumes = iscsi.IscsiVolumes(
            str(machine.root), machine, initiator.Initiator(machine, str(machine.root), pause=0)
        )
        self.in_use = self.volumes.volumes_in_use()

    def report_volumes_in_use(self) -> None:
        self.in_use = self.volumes.volumes_in_use()

    async def wait_for_attach(self, unique_name: str) -> None:
        assert unique_name in self.in_use
        await self.attached.wait()


UNIQUE_NAME = f"kubernetes.io/iscsi/10.0.0.1:{IQN}:7"


async def test_iscsi_disk_is_in_use_from_before_its_attachment_until_it_is_unmounted(machine):
    node = NodeStatus(machine)
    mounting = asyncio.create_task(node.volumes.mount(_pod("a"), "pv", _iscsi_volume()))
    await FakeClock.settle()
    assert (node.in_use, machine.commands) == ({UNIQUE_NAME}, [])
    node.attached.set()
    await mounting
    assert NodeStatus(machine).in_use == {UNIQUE_NAME}
    await node.volumes.unmount_pod("a")
    assert not node.in_use


async def test_iscsi_disk_stays_in_use_while_its_filesystem_is_mounted_elsewhere(machine, monkeypatch):
    node = NodeStatus(machine)
    node.attached.set()
    await node.volumes.mount(_pod("a"), "pv", _iscsi_volume())
    monkeypatch.setattr(mounts, "other_mounts_of", lambda _: ["/mnt/rescue"])
    with pytest.raises(VolumeError, match=r"still mounted by other references \[/mnt/rescue\]"):
        await node.volumes.unmount_pod("a")
    assert node.volumes.volumes_in_use() == {UNIQUE_NAME} and machine.sessions


@pytest.mark.parametrize("device", [False, True], ids=["filesystem", "block"])
async def test_pod_keeps_its_iscsi_disk_in_an_upgrade_but_waits_for_it_after_a_reboot(
    machine, remote, device
):
    path = await remote.mount(_pod("a"), "pv", _iscsi_volume(), device=device)
    (state_file,) = machine.root.glob("plugins/kubernetes.io/iscsi/*/disk.json")
    state_file.write_text(
        json.dumps({k: v for k, v in json.loads(state_file.read_text()).items() if k != "names"})
    )

    upgraded = NodeStatus(machine)
    assert UNIQUE_NAME in upgraded.in_use
    assert await upgraded.volumes.mount(_pod("a"), "pv", _iscsi_volume(), device=device) == path
    assert upgraded.volumes.volumes_in_use() == {UNIQUE_NAME}

    machine.mounted.clear()
    machine.sessions.clear()
    rebooted = NodeStatus(machine)
    mounting = asyncio.create_task(rebooted.volumes.mount(_pod("a"), "pv", _iscsi_volume(), device=device))
    await FakeClock.settle()
    assert not machine.sessions
    rebooted.attached.set()
    assert await mounting == path


async def test_disk_of_a_pod_that_was_deleted_under_upstreams_kubelet_is_in_use_until_unmounted(
    machine, monkeypatch
):
    staged = machine.root / f"plugins/kubernetes.io/iscsi/iface-default/{PORTALS[0]}-{IQN}-lun-7"
    staged.mkdir(parents=True)
    machine.mounted |= {str(staged), f"{machine.root}/pods/a/volumes/kubernetes.io~iscsi/pv"}
    monkeypatch.setattr(
        mounts,
        "other_mounts_of",
        lambda path: sorted(machine.mounted - {path}) if path in machine.mounted else [],
    )
    node = NodeStatus(machine)
    assert UNIQUE_NAME in node.in_use
    await node.volumes.unmount_pod("a")
    assert not node.in_use and not machine.mounted


async def test_fs_group_is_not_applied_to_an_iscsi_disk_that_another_pod_has_mounted(
    machine: Machine, remote: volumes.RemoteVolumes
) -> None:
    context = {"fsGroup": os.getegid()}
    await remote.mount(_pod("db", securityContext=context), "pv", _iscsi_volume())
    [staged_path] = (Path(path) for path in machine.mounted if "/plugins/" in path)
    key = staged_path / "key"
    key.touch(0o600)
    await remote.mount(_pod("backup", securityContext=context), "pv", _iscsi_volume())
    assert key.stat().st_mode & 0o777 == 0o600
    machine.mounted.clear()  # The machine reboots.
    await remote.mount(_pod("next", securityContext=context), "pv", _iscsi_volume())
    assert key.stat().st_mode & 0o777 == 0o660


@pytest.mark.parametrize(("dead_portals", "delay"), [((), 25), (PORTALS[1:], 0)], ids=["slow", "dead-portal"])
async def test_iscsi_waits_30_seconds_for_the_devices_of_working_portals(
    machine: Machine, monkeypatch: pytest.MonkeyPatch, dead_portals: tuple[str, ...], delay: int
) -> None:
    machine.dead_portals.update(dead_portals)
    subject, polls = initiator.Initiator(machine, str(machine.root), pause=0), []
    find_devices = subject._find_devices

    def find_late_devices(disk: initiator.Disk) -> list[str]:
        polls.append(disk)
        return find_devices(disk) if len(polls) > delay else []

    monkeypatch.setattr(subject, "_find_devices", find_late_devices)
    device = await subject.attach(
        initiator.Disk(portals=PORTALS, iqn=IQN, lun=7), initiator.ChapSettings(), set()
    )
    assert (PORTALS[0] in device, len(polls)) == (True, 5 if dead_portals else delay + 1)


@pytest.mark.parametrize(
    ("working", "failures", "attempts"),
    [
        pytest.param(1, 2, 3, id="recovers"),
        pytest.param(1, 9, 5, id="single-path"),
        pytest.param(2, 9, 2, id="already-redundant"),
    ],
)
async def test_iscsi_retries_a_portal_that_fails(
    machine: Machine, working: int, failures: int, attempts: int
) -> None:
    flaky, discoveries = "10.0.0.3:3260", []

    async def run(*command: str, **options: Any) -> bytes:
        if flaky in command and "--discover" in command:
            discoveries.append(command)
            machine.dead_portals = {flaky} if len(discoveries) <= failures else set()
        return await machine(*command, **options)

    disk = initiator.Disk(portals=(flaky, *PORTALS[:working]), iqn=IQN, lun=7)
    await initiator.Initiator(run, str(machine.root), pause=0).attach(disk, initiator.ChapSettings(), set())
    assert (len(discoveries), flaky in machine.sessions) == (attempts, failures < attempts)
    assert sum("--login" in command for command in machine.commands) == len(machine.sessions)
