"""Builds the managers for device plugins and Dynamic Resource Allocation (DRA)."""

import msgspec

from control_plane.node.kubelet.assembly.base import Base
from control_plane.node.kubelet.devices.manager import DeviceManager
from control_plane.node.kubelet.resource_claims.manager import ClaimManager


class Plugins(msgspec.Struct, frozen=True, kw_only=True):
    """The two managers that provide devices to pods."""

    devices: DeviceManager
    claims: ClaimManager


def build_device_managers(base: Base) -> Plugins:
    options, clock, workers = base.host.options, base.host.clock, base.workers
    client = base.api.client if base.api else None
    return Plugins(
        devices=DeviceManager(
            options.root_dir,
            clock,
            present=workers.active_pod_uids,
            changed=base.node_changed.set,
            touched=workers.wake_many,
            active=workers.active_pods,
            boot_id=base.host.machine.boot_id,
        ),
        claims=ClaimManager(client, clock, options.root_dir, options.node_name, workers.wake_many),
    )
