"""The dependencies that controllers share: client, informers, Event recorders, clock and options."""

from collections.abc import Awaitable, Callable

import msgspec

from control_plane.client.events import EventRecorder
from control_plane.client.informer import SharedInformerFactory
from control_plane.client.rest import Client
from control_plane.component_base.flag_tables.kube_controller_manager import FLAG_SET
from control_plane.component_base.flags import read_file
from control_plane.lib.clock import Clock


class Options(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of the controllers; durations in seconds. Names follow the flags."""

    use_service_account_credentials: bool = False
    service_account_private_key_file: str = ""
    cluster_name: str = "kubernetes"
    cluster_cidr: str = ""
    service_cluster_ip_range: str = ""
    allocate_node_cidrs: bool = False
    node_cidr_mask_size: int = 24
    node_cidr_mask_size_ipv6: int = 64
    cluster_signing_cert_file: str = ""
    cluster_signing_key_file: str = ""
    cluster_signing_duration: float = 365 * 24 * 3600.0
    #: The certificate and key files of the signers that use a separate CA, by signer name.
    signers: dict[str, tuple[str, str]] = {}
    root_ca_file: str = ""
    #: The CA in the kubeconfig, which is the default for ``root_ca_file``.
    kubeconfig_ca: bytes = b""
    node_monitor_period: float = 5.0
    node_monitor_grace_period: float = 50.0
    node_startup_grace_period: float = 60.0
    node_eviction_rate: float = 0.1
    secondary_node_eviction_rate: float = 0.01
    large_cluster_size_threshold: int = 50
    unhealthy_zone_threshold: float = 0.55
    terminated_pod_gc_threshold: int = 12500
    horizontal_pod_autoscaler_sync_period: float = 15.0
    horizontal_pod_autoscaler_downscale_stabilization: float = 300.0
    horizontal_pod_autoscaler_tolerance: float = 0.1
    horizontal_pod_autoscaler_cpu_initialization_period: float = 300.0
    horizontal_pod_autoscaler_initial_readiness_delay: float = 30.0
    #: The ``--concurrent-*-syncs`` and similar flags that were set explicitly.
    concurrent: dict[str, int] = {}
    controller_start_interval: float = 0.0
    endpoint_updates_batch_period: float = 0.0
    endpointslice_updates_batch_period: float = 0.0
    mirroring_endpointslice_updates_batch_period: float = 0.0
    max_endpoints_per_slice: int = 100
    mirroring_max_endpoints_per_subset: int = 1000
    disable_force_detach_on_timeout: bool = False
    legacy_token_clean_up_period: float = 365 * 24 * 3600.0
    gateway: str = ""
    #: Whether the GenericWorkload feature gate is enabled.
    generic_workload: bool = False

    def read_root_ca(self) -> bytes:
        """Returns the CA that pods use to verify the API server, which may be empty. Raises: UsageError."""
        return read_file(self.root_ca_file, "root-ca-file") if self.root_ca_file else self.kubeconfig_ca


class ControllerContext:
    """The dependencies that are passed to a controller.

    ``client`` uses the controller's identity (see ``for_service_account``). The shared informers use that of
    the process.
    """

    def __init__(
        self,
        client: Client,
        informers: SharedInformerFactory,
        clock: Clock,
        options: Options,
        recorders: dict[tuple[str, str], EventRecorder] | None = None,
        account: str = "",
    ) -> None:
        self.client = client
        self.informers = informers
        self.clock = clock
        self.options = options
        self._service_account_name = account
        self._recorders: dict[tuple[str, str], EventRecorder] = {} if recorders is None else recorders

    def for_service_account(self, account: str, client: Client) -> ControllerContext:
        """The same context for a controller that acts under its own service account."""
        return ControllerContext(client, self.informers, self.clock, self.options, self._recorders, account)

    def recorder(self, source: str) -> EventRecorder:
        key = (self._service_account_name, source)
        event_recorder = self._recorders.get(key)
        if event_recorder is None:
            event_recorder = self._recorders[key] = EventRecorder(self.client, source, clock=self.clock)
        return event_recorder

    def worker_count(self, flag: str) -> int:
        """Returns a controller's number of workers from its concurrency flag."""
        return self.options.concurrent.get(flag) or int(FLAG_SET.flags[flag].default_value)

    @property
    def recorders(self) -> tuple[EventRecorder, ...]:
        return tuple(self._recorders.values())


#: Builds a controller, registers its informers and returns its run function.
type Factory = Callable[[ControllerContext], Callable[[], Awaitable[None]]]
