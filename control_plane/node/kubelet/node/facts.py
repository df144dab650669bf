"""Collects the inputs of the node status from the kubelet's components.

Source: kubernetes pkg/kubelet/kubelet_node_status.go (defaultNodeStatusFuncs).
"""

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from control_plane.api import v1
from control_plane.component_base.flags import UsageError
from control_plane.lib.clock import Clock
from control_plane.node.kubelet import eviction
from control_plane.node.kubelet import machine as machines
from control_plane.node.kubelet.cri import client as cri_client
from control_plane.node.kubelet.node import node_capacity, status
from control_plane.node.kubelet.options import Options
from control_plane.node.kubelet.runtime.health import RuntimeHealth

log = logging.getLogger(__name__)

_MAX_NAMES: Final = 5
#: An unresponsive runtime must not block node status updates.
_IMAGES_SECONDS: Final = 10.0


class NodeFacts:
    """Builds ``status.Input``. ``problems`` returns why the node is not ready, and ``own_node`` the cached
    Node.
    """

    def __init__(
        self,
        options: Options,
        machine: machines.Machine,
        addresses: tuple[str, ...],
        runtime: cri_client.RuntimeClient,
        clock: Clock,
        *,
        problems: Callable[[], Sequence[str]],
        eviction_manager: eviction.EvictionManager,
        volumes_in_use: Callable[[], Sequence[str]],
        own_node: Callable[[], v1.Node | None],
        devices: Callable[[], Mapping[str, tuple[int, int]]],
        health: RuntimeHealth,
    ) -> None:
        self._options = options
        self._machine = machine
        self._addresses = addresses
        self._runtime = runtime
        self._clock = clock
        self._get_not_ready_reasons = problems
        self._eviction_manager = eviction_manager
        self._get_volumes_in_use = volumes_in_use
        self._get_node = own_node
        self._get_device_capacity, self._runtime_health = devices, health
        self._images: tuple[status.Image, ...] = ()

    def _build_status_input(self, old_conditions: Sequence[v1.NodeCondition]) -> status.NodeStatusInput:
        options, config = self._options, self._options.config
        max_pods = config.max_pods
        if config.pods_per_core > 0:
            max_pods = min(max_pods, config.pods_per_core * self._machine.cpus)
        return status.NodeStatusInput(
            name=options.node_name,
            # With an external cloud provider, its controller or the administrator chooses the addresses.
            addresses=self._addresses if options.node_ips or not options.external_cloud else (),
            hostname=options.node_name,
            machine=self._machine,
            max_pods=max_pods,
            ephemeral_storage=self._eviction_manager.node_disk_capacity
            if config.local_storage_capacity_isolation
            else None,
            reserved=self._eviction_manager.reserved_resources,
            runtime_version=self._runtime_health.runtime_version,
            kubelet_version=status.VERSION,
            port=config.port,
            images=self._images,
            pressure=self._eviction_manager.pressure_conditions,
            ready_problems=self._get_not_ready_reasons(),
            now=self._clock.now(),
            old_conditions=old_conditions,
            external_cloud=options.external_cloud,
            provider_id=config.provider_id,
            volumes_in_use=self._get_volumes_in_use(),
            extended=node_capacity.extended_resources(self._get_node()),
            devices=self._get_device_capacity(),
            runtime_handlers=status.build_runtime_handlers(self._runtime_health.features_by_handler),
            strict_groups=self._runtime_health.runtime_features.supplemental_groups_policy,
        )

    def check(self) -> None:
        """Checks that the reservations do not exceed the capacity.

        Raises: UsageError.
        """
        if excess_message := node_capacity.excess_reservation_message(self._build_status_input(())):
            raise UsageError(f"kubelet: invalid Node Allocatable configuration. {excess_message}")

    def allocatable(self) -> dict[str, str]:
        return node_capacity.allocatable(self._build_status_input(()))

    async def status_input_with_images(
        self, old_conditions: Sequence[v1.NodeCondition]
    ) -> status.NodeStatusInput:
        """Returns the status inputs with a refreshed image list."""
        max_images = self._options.config.node_status_max_images
        try:
            async with asyncio.timeout(_IMAGES_SECONDS):
                self._images = await _largest_images(self._runtime, max_images)
        except (cri_client.RuntimeCallError, TimeoutError) as error:
            log.info("cannot update the images in the node's status: %s", error)
        return self._build_status_input(old_conditions)


async def _largest_images(runtime: cri_client.RuntimeClient, limit: int) -> tuple[status.Image, ...]:
    images = sorted(await runtime.list_images(), key=lambda image: image.size, reverse=True)
    if limit >= 0:
        images = images[:limit]
    return tuple(
        status.Image((*image.repo_digests, *image.repo_tags)[:_MAX_NAMES], int(image.size))
        for image in images
        if image.repo_digests or image.repo_tags
    )
