"""Names the scenarios for the node side of the kubelet. Each is a script that gets a separate kubelet."""

from tests.parity.kubelet_node import (
    csi_registration,
    devices,
    identities,
    node_status,
    placement,
    pressure,
    shutdown,
    statistics_api,
    volumes,
)

ALL = {
    "memory-pressure": pressure.memory,
    "soft-threshold": pressure.soft_threshold,
    "pid-pressure": pressure.pids,
    "disk-pressure": pressure.disk_space,
    "inode-pressure": pressure.inodes,
    "storage-limits": pressure.storage_limits,
    "summary": statistics_api.summary,
    "device-plugin": devices.device_plugin,
    "resource-claims": devices.resource_claims,
    "volume-files": volumes.files,
    "volumes-in-use": volumes.volumes_in_use,
    "csi-registration": csi_registration.drivers,
    "serving-certificate": identities.serving_certificate,
    "user-namespaces": identities.user_namespaces,
    "registration": node_status.registration,
    "shutdown": shutdown.two_periods,
    "shutdown-by-priority": shutdown.periods_by_priority,
    **placement.scenarios(),
}
