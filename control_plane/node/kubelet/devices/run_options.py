"""Merges the Allocate responses of device plugins into container settings.

Source: kubernetes pkg/kubelet/cm/devicemanager/pod_devices.go.
"""

from collections.abc import Iterable

import msgspec

from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.devices.proto import device_plugin_pb2 as api


class DeviceRunOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The container settings that expose its allocated devices."""

    environment: dict[str, str] = {}
    mounts: tuple[cri.Mount, ...] = ()
    devices: tuple[cri.Device, ...] = ()
    annotations: dict[str, str] = {}
    cdi_devices: tuple[str, ...] = ()


def merge_allocate_responses(responses: Iterable[api.ContainerAllocateResponse]) -> DeviceRunOptions:
    """Keeps the first of each name or container path. Plugins repeat what devices share."""
    environment: dict[str, str] = {}
    annotations: dict[str, str] = {}
    mounts: dict[str, cri.Mount] = {}
    devices: dict[str, cri.Device] = {}
    cdi_devices: list[str] = []
    for response in responses:
        environment = {**response.envs, **environment}
        annotations = {**response.annotations, **annotations}
        for mount in response.mounts:
            path = mount.container_path
            mounts.setdefault(
                path, cri.Mount(container_path=path, host_path=mount.host_path, readonly=mount.read_only)
            )
        for device in response.devices:
            path = device.container_path
            devices.setdefault(
                path,
                cri.Device(container_path=path, host_path=device.host_path, permissions=device.permissions),
            )
        cdi_devices += (device.name for device in response.cdi_devices)
    return DeviceRunOptions(
        environment=environment,
        mounts=tuple(mounts.values()),
        devices=tuple(devices.values()),
        annotations=annotations,
        cdi_devices=tuple(dict.fromkeys(cdi_devices)),
    )
