"""fsGroup is applied to a CSI volume before a pod starts, and never while the volume is in use."""

import os
import stat
from pathlib import Path
from typing import Any

import pytest

from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet.cri import state
from control_plane.node.kubelet.volumes.csi import layout, source, volumes
from control_plane.node.kubelet.volumes.csi.proto import csi_pb2 as csi

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
SOURCE = source.from_pv(
    {"metadata": {"name": "pv"}, "spec": {"csi": {"driver": "d.io", "volumeHandle": "h"}}}, read_only=False
)


class Node:
    """A node whose driver, cluster and runtime are scripted. The driver publishes symlinks to ``data``."""

    def __init__(self, root: Path, *, republish: bool = False) -> None:
        self._root, self.data = root, root / "data"
        self._policy = source.Policy(attach_required=False, fs_group="File", republish=republish)
        self.data.mkdir()
        self.key = self.data / "key"
        self.key.touch(0o600)
        self.sandboxes: set[str] = set()
        self.running: set[str] = set()
        self.event_reasons: list[str] = []
        self.restart_kubelet()

    def restart_kubelet(self) -> None:
        scripted: Any = self
        self._volumes = volumes.CsiVolumes(
            layout.Layout(str(self._root), "n"),
            scripted,
            scripted,
            FakeClock(),
            lambda: None,
            lambda _pod, _type, reason, *_: self.event_reasons.append(reason),
            self._runtime_status,
        )
        self._volumes.reconstruct_volumes([path.name for path in self._root.glob("pods/*")])

    async def sync(self, uid: str, group: int = 999) -> None:
        pod: Any = {"metadata": {"name": uid, "uid": uid}, "spec": {"securityContext": {"fsGroup": group}}}
        await self._volumes.mount(pod, SOURCE)

    async def start_database(self) -> None:
        """Starts a pod that makes its files private."""
        await self.sync("db")
        assert self.permissions() == (999, 0o660)
        self.sandboxes.add("db")
        self.running.add("db")
        self.data.chmod(0o700)
        self.key.chmod(0o600)

    def permissions(self, name: str = "key") -> tuple[int, int]:
        status = (self.data / name).stat()
        return status.st_gid, stat.S_IMODE(status.st_mode)

    def _runtime_status(self, uid: str) -> state.PodRuntimeStatus:
        container = state.ContainerStatus(id="c", name="c", sandbox_id="s", state=state.State.RUNNING)
        return state.PodRuntimeStatus(
            uid=uid,
            sandboxes=(state.SandboxStatus(id="s", ready=uid in self.sandboxes),),
            containers=(container,) if uid in self.running else (),
        )

    async def get(self, _: str) -> Node:
        return self

    async def can(self, _: int) -> bool:
        return False

    async def publish(self, request: csi.NodePublishVolumeRequest) -> None:
        if not os.path.exists(request.target_path):
            os.symlink(self.data, request.target_path)

    async def policy(self, _: str) -> source.Policy:
        return self._policy

    async def secret(self, *_: object) -> dict[str, str]:
        return {}

    pod_tokens = secret


@pytest.mark.parametrize("running", [{"db"}, set()], ids=["running", "crash-looping"])
async def test_kubelet_restart_keeps_the_file_modes_of_a_started_pod(
    tmp_path: Path, running: set[str]
) -> None:
    node = Node(tmp_path)
    await node.start_database()
    node.running = running
    node.restart_kubelet()
    await node.sync("db")
    assert (node.permissions(), node.permissions(".")) == ((999, 0o600), (999, 0o700))


async def test_fs_group_is_applied_after_a_restart_if_the_pod_has_not_started(tmp_path: Path) -> None:
    node = Node(tmp_path)
    await node.sync("db")
    os.chown(node.key, 0, 0)
    node.restart_kubelet()
    await node.sync("db")
    assert node.permissions() == (999, 0o660)


@pytest.mark.parametrize("restarts", [False, True])
async def test_second_pod_keeps_the_file_modes_of_a_running_pod(tmp_path: Path, restarts: bool) -> None:
    node = Node(tmp_path)
    await node.start_database()
    if restarts:
        node.restart_kubelet()
    await node.sync("backup")
    assert (node.permissions(), node.event_reasons) == ((999, 0o600), [])


async def test_another_fs_group_is_applied_once_no_container_uses_the_volume(tmp_path: Path) -> None:
    node = Node(tmp_path)
    await node.start_database()
    for _ in range(2):
        await node.sync("next", 1000)
    assert (node.permissions(), node.event_reasons) == ((999, 0o600), ["AlreadyMountedVolume"])
    node.running.clear()
    await node.sync("next", 1000)
    assert node.permissions() == (1000, 0o660)


async def test_republish_applies_fs_group_only_to_files_that_the_driver_added(tmp_path: Path) -> None:
    node = Node(tmp_path, republish=True)
    await node.start_database()
    (node.data / "rotated").touch(0o600)
    await node.sync("db")
    assert (node.permissions(), node.permissions("rotated")) == ((999, 0o600), (999, 0o660))
