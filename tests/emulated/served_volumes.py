"""How the kubelet handles NFS and iSCSI volumes. Run as root on the machine that serves them."""

import asyncio
import itertools
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from control_plane.node.kubelet.volumes.block_devices import BlockDevices
from control_plane.node.kubelet.volumes.payload import VolumeError
from control_plane.node.kubelet.volumes.remote.volumes import RemoteVolumes

SECRET = {
    "discovery.sendtargets.auth.username": "finder",
    "discovery.sendtargets.auth.password": "quite secret",
    "node.session.auth.username": "node",
    "node.session.auth.password": "very secret",
}
_NUMBERS = itertools.count(1)


def run(*command: object, check: bool = True) -> str:
    return subprocess.run(list(map(str, command)), check=check, stdout=subprocess.PIPE, text=True).stdout


def iscsi_sessions() -> list[str]:
    return run("iscsiadm", "-m", "session", check=False).splitlines()


class Node:
    """Each call uses a new kubelet, which knows only what the previous one left on disk."""

    def __init__(self, root: Path) -> None:
        self.root, self.secret = root, dict(SECRET)

    async def _secret(self, namespace: str, name: str) -> dict[str, str]:
        return self.secret

    def start(self, uid: str, volume: dict, **options: bool) -> Path:
        pod = {"metadata": {"name": uid, "namespace": "ns", "uid": uid}, "spec": {}}
        volumes = RemoteVolumes(str(self.root), self._secret)
        return Path(asyncio.run(volumes.mount(pod, "data", volume, **options)))

    def end(self, uid: str) -> None:
        asyncio.run(RemoteVolumes(str(self.root), self._secret).unmount_pod(uid))


class Target:
    """An iSCSI target with one empty disk for authorized clients."""

    def __init__(self) -> None:
        self.number = next(_NUMBERS)
        self.iqn = f"iqn.2026-01.test:disk{self.number}"
        disk = Path(f"/run/disk{self.number}")
        disk.touch()
        os.truncate(disk, 16 << 20)
        self.run_tgtadm("new", "target", "--targetname", self.iqn)
        self.run_tgtadm("new", "logicalunit", "--lun", 1, "--backing-store", disk)

    def run_tgtadm(self, operation: str, mode: str, *arguments: object) -> None:
        run("tgtadm", "--lld", "iscsi", "--op", operation, "--mode", mode, "--tid", self.number, *arguments)

    def volume(self, **fields: object) -> dict:
        return {"iscsi": {"targetPortal": "127.0.0.1", "iqn": self.iqn, "lun": 1, **fields}}


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    yield Node(tmp_path)
    assert str(tmp_path) not in Path("/proc/mounts").read_text()
    assert not iscsi_sessions()


@pytest.fixture
def target() -> Iterator[Target]:
    iscsi_target = Target()
    iscsi_target.run_tgtadm("bind", "target", "--initiator-address", "ALL")
    yield iscsi_target
    iscsi_target.run_tgtadm("delete", "target", "--force")


def test_pods_share_nfs_volume(node: Node) -> None:
    volume = {"nfs": {"server": "127.0.0.1", "path": "/"}, "mountOptions": ["nfsvers=4.1"]}
    writer, reader = node.start("writer", volume), node.start("reader", volume, read_only=True)
    assert "vers=4.1" in run("findmnt", "--noheadings", "--output=OPTIONS", writer)
    (writer / "file").write_text("shared")
    assert (reader / "file").read_text() == "shared"
    with pytest.raises(OSError, match="Read-only"):
        (reader / "other").touch()
    node.end("writer")
    node.end("reader")
    assert Path("/run/exported/file").read_text() == "shared"


def test_missing_nfs_export_path_is_reported(node: Node) -> None:
    with pytest.raises(VolumeError, match="No such file or directory"):
        node.start("pod", {"nfs": {"server": "127.0.0.1", "path": "/none"}, "mountOptions": ["nfsvers=4.1"]})
    node.end("pod")


def test_iscsi_disk_is_formatted_once_and_logged_out_after_last_pod(node: Node, target: Target) -> None:
    (node.start("first", target.volume()) / "file").write_text("kept")
    second = node.start("second", target.volume(readOnly=True))
    node.end("first")
    assert (second / "file").read_text() == "kept"
    node.end("second")
    assert not iscsi_sessions()
    assert (node.start("third", target.volume()) / "file").read_text() == "kept"
    node.end("third")


def test_read_only_iscsi_disk_is_not_changed(node: Node, target: Target) -> None:
    disk = Path(f"/run/disk{target.number}")
    with pytest.raises(VolumeError, match="unformatted disk"):
        node.start("early", target.volume(), read_only=True)
    node.end("early")
    assert not disk.read_bytes().strip(b"\0")
    (node.start("writer", target.volume()) / "file").write_text("kept")
    node.end("writer")
    content = disk.read_bytes()
    assert (node.start("reader", target.volume(), read_only=True) / "file").read_text() == "kept"
    node.end("reader")
    assert disk.read_bytes() == content


def test_writer_that_follows_a_reader_can_write_but_the_reader_cannot(node: Node, target: Target) -> None:
    node.start("first", target.volume())
    node.end("first")
    reader = node.start("reader", target.volume(), read_only=True)
    (node.start("writer", target.volume()) / "file").write_text("new")
    with pytest.raises(OSError, match="Read-only"):
        (reader / "file").write_text("other")
    node.end("reader")
    node.end("writer")


def test_iscsi_disk_is_not_detached_while_it_is_mounted_elsewhere(
    node: Node, target: Target, tmp_path: Path
) -> None:
    (tmp_path / "rescue").mkdir()
    run("mount", "--bind", node.start("pod", target.volume()), tmp_path / "rescue")
    with pytest.raises(VolumeError, match="still mounted by other references"):
        node.end("pod")
    assert iscsi_sessions()
    run("umount", tmp_path / "rescue")
    node.end("pod")


def test_block_device_is_held_open_and_upstreams_loop_device_is_removed(node: Node, target: Target) -> None:
    device, devices = node.start("pod", target.volume(), device=True), BlockDevices(str(node.root))
    upstream_map = node.root / "plugins/kubernetes.io/iscsi/volumeDevices/iface-default/disk/pod"
    upstream_map.parent.mkdir(parents=True)
    upstream_map.touch()
    run("mount", "--bind", device, upstream_map)
    run("losetup", "--find", upstream_map)

    def is_open() -> bool:
        return any(descriptor.resolve() == device for descriptor in Path("/proc/self/fd").iterdir())

    asyncio.run(devices.hold("pod", "kubernetes.io/iscsi", "data", str(device)))
    assert is_open()
    asyncio.run(devices.release("pod"))
    assert not is_open() and not run("losetup", "--all") and not upstream_map.exists()
    node.end("pod")


def test_iscsi_chap_login_works_and_leaves_no_passwords_on_node(node: Node, target: Target) -> None:
    for prefix, number in (("node.session.auth.", target.number), ("discovery.sendtargets.auth.", None)):
        account = ("tgtadm", "--lld", "iscsi", "--mode", "account", "--user", SECRET[f"{prefix}username"])
        run(*account, "--op", "new", "--password", SECRET[f"{prefix}password"])
        run(*account, "--op", "bind", *(("--tid", number) if number else ()))
    try:
        volume = target.volume(chapAuthDiscovery=True, chapAuthSession=True, secretRef={"name": "chap"})
        node.secret["node.session.auth.password"] = "not the one"
        with pytest.raises(VolumeError, match="authorization failure"):
            node.start("pod", volume)
        node.secret = dict(SECRET)
        assert os.path.ismount(node.start("pod", volume))
        node.end("pod")
    finally:
        run("tgtadm", "--lld", "iscsi", "--mode", "account", "--op", "delete", "--user", "finder")
    paths = [path for directory in ("/etc/iscsi", "/var/lib/iscsi") for path in Path(directory).rglob("*")]
    assert not [path for path in paths if path.is_file() and b"y secret" in path.read_bytes()]
    assert not [path for path in paths if path.is_file() and b"quite secret" in path.read_bytes()]


def test_iscsi_block_volume_logs_in_with_custom_initiator_name(node: Node) -> None:
    target, name = Target(), "iqn.2026-01.test:other"
    target.run_tgtadm("bind", "target", "--initiator-name", name)
    assert node.start("pod", target.volume(initiatorName=name), device=True).is_block_device()
    node.end("pod")
    assert name not in run("iscsiadm", "-m", "iface")


def test_iscsi_multipath_survives_loss_of_one_portal(node: Node, target: Target) -> None:
    Path("/etc/multipath.conf").write_text("defaults {\n find_multipaths no\n}\n")
    with subprocess.Popen(["multipathd", "-d", "-s"]) as daemon:
        try:
            run("multipathd", "show", "daemon", check=False)
            directory = node.start("pod", target.volume(portals=["127.0.0.2"]))
            assert run("findmnt", "--noheadings", "--output=SOURCE", directory).startswith("/dev/mapper/")
            run("iscsiadm", "-m", "node", "-T", target.iqn, "-p", "127.0.0.1:3260", "--logout")
            (directory / "file").write_text("by the other way")
            node.end("pod")
            assert not run("multipath", "-ll")
            assert (node.start("next", target.volume(portals=["127.0.0.2"])) / "file").read_text()
            node.end("next")
        finally:
            daemon.terminate()
