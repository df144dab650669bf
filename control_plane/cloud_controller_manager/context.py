"""The dependencies and options that all cloud controllers share."""

import msgspec

from control_plane.client.events import EventRecorder
from control_plane.client.informer import SharedInformerFactory
from control_plane.client.rest import Client
from control_plane.cloud_controller_manager.interface import Cloud
from control_plane.lib.clock import Clock


class Options(msgspec.Struct, frozen=True, kw_only=True):
    """Controller options, named after the flags. Durations are in seconds."""

    cluster_name: str = "kubernetes"
    cluster_cidrs: tuple[str, ...] = ()
    allocate_node_cidrs: bool = False
    configure_cloud_routes: bool = True
    node_monitor_period: float = 5.0
    node_status_update_frequency: float = 300.0
    route_reconciliation_period: float = 10.0
    concurrent_service_syncs: int = 1
    concurrent_node_syncs: int = 1
    concurrent_node_lifecycle_syncs: int = 1


class CloudContext(msgspec.Struct, frozen=True, kw_only=True):
    """The API client, caches and cloud provider that are passed to each controller."""

    client: Client
    informers: SharedInformerFactory
    clock: Clock
    cloud: Cloud
    options: Options
    recorder: EventRecorder
