"""The kubelet's volume code on its own: one PVC, its driver, and pods with SELinux labels."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet import downward_api
from control_plane.node.kubelet.volumes import manager, selinux
from control_plane.node.kubelet.volumes.csi import client
from control_plane.node.kubelet.volumes.csi.plugin import CsiPlugin
from tests.csi.driver import NAME, NodeDriver


class Sources:
    """One PVC and its PV."""

    async def claim(self, pod: Any, name: str) -> tuple[dict[str, Any], dict[str, Any]]:
        spec = {
            "accessModes": ["ReadWriteOnce"],
            "mountOptions": ["noatime"],
            "csi": {"driver": NAME, "volumeHandle": "disk"},
        }
        return {"metadata": {"name": name}}, {"metadata": {"name": "pv"}, "spec": spec}


class NodeVolumes:
    """``machine`` is the machine's root directory. ``supported`` is the CSIDriver's seLinuxMount."""

    def __init__(self, root: Path, driver: NodeDriver, machine: Path, *, supported: bool = True) -> None:
        self.driver = driver
        spec = {"attachRequired": False, "seLinuxMount": supported}
        informer: Any = SimpleNamespace(
            on_change=lambda _: None, wait_for_sync=self._noop, lister={NAME: {"spec": spec}}
        )
        stand_in: Any = SimpleNamespace(expand=self._noop)
        self.plugin = CsiPlugin(
            stand_in,
            FakeClock(),
            root_dir=str(root),
            node_name="n",
            node=informer,
            drivers=informer,
            token_manager=stand_in,
            on_in_use_change=lambda: None,
            expander=stand_in,
            others={},
        )
        self._client = client.Driver(NAME, str(root / "plugins" / NAME / "csi.sock"))
        cast(Any, self.plugin.driver_registry).get = self._get_driver
        self.volumes = manager.VolumeManager(
            str(root),
            cast(Any, Sources()),
            1 << 30,
            lambda *_: None,
            self.plugin,
            files_context=selinux.container_file_context(str(machine)),
        )

    async def _noop(self, *_: Any) -> None:
        return None

    async def _get_driver(self, _: str) -> client.Driver:
        return self._client

    async def start(self, uid: str, **context: Any) -> manager.MountedVolume:
        self.volumes.create_pod_directories(uid)
        container = {"name": "c", "volumeMounts": [{"name": "v", "mountPath": "/v"}]}
        volume = {"name": "v", "persistentVolumeClaim": {"claimName": "data"}}
        spec = {"securityContext": context, "containers": [container], "volumes": [volume]}
        pod = {"metadata": {"name": uid, "namespace": "ns", "uid": uid}, "spec": spec}
        return (await self.volumes.mount(pod, cast(downward_api.DownwardApiValues, None)))["v"]

    def options(self) -> list[list[str]]:
        """Mount options of every call so far."""
        calls = [*self.driver.requests("NodeStageVolume"), *self.driver.requests("NodePublishVolume")]
        return [list(call.volume_capability.mount.mount_flags) for call in calls]

    async def close(self) -> None:
        await self._client.close()
