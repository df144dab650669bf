"""The volume manager's interface to CSI. Failures become a VolumeError with the event message."""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final

from control_plane.api import errors, meta, v1
from control_plane.client import informer, rest
from control_plane.lib.clock import Clock
from control_plane.node.kubelet import tokens
from control_plane.node.kubelet.volumes import fs_group
from control_plane.node.kubelet.volumes.csi import (
    client,
    cluster,
    expansion,
    layout,
    node_info,
    ownership,
    registration,
    source,
    volumes,
)
from control_plane.node.kubelet.volumes.csi.proto import csi_pb2 as csi
from control_plane.node.kubelet.volumes.payload import VolumeError

log = logging.getLogger(__name__)

_RETRY_SECONDS: Final = 1.0


class CsiPlugin:
    """Runs driver registration, and mounts, expands and unmounts CSI volumes."""

    def __init__(
        self,
        api: rest.Client,
        clock: Clock,
        *,
        root_dir: str,
        node_name: str,
        node: informer.Informer[v1.Node],
        drivers: informer.Informer,
        token_manager: tokens.TokenManager,
        on_in_use_change: Callable[[], None],
        expander: expansion.Expander,
        others: Mapping[str, registration.PluginHandler],
        record: fs_group.Record = lambda *_: None,
        runtime_status: ownership.RuntimeStatus = ownership.no_containers,
    ) -> None:
        self._cluster_client = cluster.Cluster(api, node_name, node, drivers, token_manager)
        self._driver_publisher = node_info.NodeInfo(api, node_name)
        self.driver_registry = registration.Drivers(
            root_dir,
            self._driver_publisher,
            clock,
            lambda name: self._cluster_client.cached_driver_policy(name).refresh_seconds,
            others,
        )
        volume_layout = layout.Layout(root_dir, node_name)
        self.csi_volumes = volumes.CsiVolumes(
            volume_layout,
            self.driver_registry,
            self._cluster_client,
            clock,
            on_in_use_change,
            record,
            runtime_status,
        )
        self._on_in_use_change = on_in_use_change
        self._expander = expander
        self._clock = clock
        self._registered_node_queue: asyncio.Queue[v1.Node] = asyncio.Queue()

    async def secret_data(self, namespace: str, name: str) -> Mapping[str, str]:
        """The data of a Secret. Raises VolumeError."""
        return await self._cluster_client.secret(source.SecretRef(namespace, name))

    # ---- the node
    def on_node_registered(self, node: v1.Node) -> None:
        """Handles the Node's registration, at startup or after it was deleted."""
        self._registered_node_queue.put_nowait(node)

    def report_volumes_in_use(self) -> None:
        self._on_in_use_change()

    async def wait_for_attach(self, unique_name: str) -> None:
        """Waits for an attachable volume that has no CSI driver."""
        await self._cluster_client.wait_for_attach(unique_name, "")

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self.driver_registry.run(), name="csi-drivers")
            group.create_task(self._maintain_csi_node(), name="csi-node")

    async def _maintain_csi_node(self) -> None:
        while True:
            node = await self._registered_node_queue.get()
            while True:
                try:
                    await self._driver_publisher.ensure_csi_node(node)
                except (errors.StatusError, rest.Unavailable) as error:
                    log.warning("cannot write the CSINode, trying again: %s", error)
                    await self._clock.sleep(_RETRY_SECONDS)
                else:
                    break
            self.driver_registry.republish_drivers()

    # ---- volumes
    async def mount_inline(self, pod: v1.Pod, name: str, csi_source: v1.CSIVolumeSource) -> volumes.Mount:
        with _as_volume_error():
            return await self.csi_volumes.mount(pod, source.from_inline_volume(pod, name, csi_source))

    async def mount_pvc(
        self,
        pod: v1.Pod,
        claim: meta.Object,
        volume: meta.Object,
        *,
        read_only: bool,
        labels: Sequence[str] = (),
        is_first_mount: bool = False,
    ) -> volumes.Mount:
        """Mounts a PVC's volume and expands it if due. ``labels`` are the containers' SELinux labels."""
        with _as_volume_error():
            mount = await self.csi_volumes.mount(pod, source.from_pv(volume, read_only=read_only), labels)
            target = expansion.Target(
                mount.source.name,
                mount.place.path,
                self.csi_volumes.volume_lock(mount.source),
                lambda size: self.csi_volumes.grow(mount, size),
                read_only=read_only,
                is_first_mount=is_first_mount,
            )
            await self._expander.expand(pod, claim, volume, target)
        return mount

    async def unmount_pod(self, uid: str) -> None:
        """Unmounts a pod's CSI volumes.

        Raises: VolumeError, or OSError if a volume stays mounted.
        """
        with _as_volume_error():
            await self.csi_volumes.unmount_pod(uid)

    async def usage(self, mount: volumes.Mount) -> Sequence[csi.VolumeUsage]:
        """Returns a volume's byte and inode usage, if the driver reports it."""
        with _as_volume_error():
            driver = await self.csi_volumes.require_driver(mount.source.driver)
            if not await driver.can(volumes.NodeCapability.GET_VOLUME_STATS):
                return ()
            return (await driver.node_get_volume_stats(mount.source.handle, mount.place.path)).usage


@contextlib.contextmanager
def _as_volume_error() -> Iterator[None]:
    try:
        yield
    except client.DriverError as error:
        raise VolumeError(str(error)) from error
