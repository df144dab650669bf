"""Syncs the kernel's rules with Services: informers mark changes, and the proxy mode writes them.

A single change is applied immediately, and bursts are batched by ``min_sync_period``. Only affected Services
are processed. A failure or external change triggers a full sync. Connections, session affinity and UDP flows
survive both a full sync and a restart. Another mode's rules are removed once this mode's are in place.

Source: k8s.io/kubernetes/pkg/proxy/nftables/proxier.go.
"""

import asyncio
import contextlib
import logging
import time
from collections import deque
from collections.abc import Iterable, Mapping

from control_plane.api import node_addresses, node_load_balancers, v1
from control_plane.api.meta import (
    Object,
    ObjectKey,
    annotations_of,
    key_of,
    labels_of,
    metadata,
    namespace_of,
    parse_time,
)
from control_plane.api.resources import ENDPOINT_SLICES, NODES, SERVICE_CIDRS, SERVICES
from control_plane.client.events import EventRecorder
from control_plane.client.informer import Informer, SharedInformerFactory
from control_plane.component_base import subprocesses
from control_plane.lib.clock import Clock
from control_plane.node.kube_proxy import (
    limits,
    metrics,
    node_port_addresses,
    service_cidr_routes,
    stale_udp_flows,
)
from control_plane.node.kube_proxy.address_conflicts import FrontendOwners
from control_plane.node.kube_proxy.config import IPTABLES, IPVS, NFTABLES, Settings
from control_plane.node.kube_proxy.endpoint_selection import categorize_endpoints
from control_plane.node.kube_proxy.iptables.writer import IptablesRules
from control_plane.node.kube_proxy.ipvs.writer import IpvsRules
from control_plane.node.kube_proxy.mode import Entry, Node, Rules
from control_plane.node.kube_proxy.nftables.writer import NftablesRules
from control_plane.node.kube_proxy.own_addresses import OwnAddresses
from control_plane.node.kube_proxy.services import (
    HEADLESS,
    SERVICE_NAME,
    ServicePort,
    canonical_ips_of_family,
    count_ports_without_local_endpoints,
    service_ports,
    slice_endpoints,
    slices_by_port,
)
from control_plane.node.kube_proxy.sync_progress import Progress

log = logging.getLogger(__name__)

ZONE = "topology.kubernetes.io/zone"
TRIGGER_TIME = "endpoints.kubernetes.io/last-change-trigger-time"

MODES: Mapping[str, type[Rules]] = {NFTABLES: NftablesRules, IPTABLES: IptablesRules, IPVS: IpvsRules}
#: The seconds to wait for related changes, and the batch size at which ``min_sync_period`` applies.
_BATCH_POLL_SECONDS = 0.01
_BURST = 8


class Proxier:
    """Runs the sync loop for one IP family ("ip" or "ip6")."""

    def __init__(
        self,
        informers: SharedInformerFactory,
        settings: Settings,
        clock: Clock,
        *,
        family: str = "ip",
        recorder: EventRecorder | None = None,
    ) -> None:
        self._recorder = recorder
        self._settings = settings
        self._clock = clock
        self._family = family
        self._is_ipv6 = family == "ip6"
        #: The family as the API, metrics and health checks name it.
        self.ip_family = metrics.IP_FAMILIES[family]
        self._service_informer: Informer[v1.Service] = informers.informer(SERVICES)
        self._slice_informer: Informer[v1.EndpointSlice] = informers.informer(
            ENDPOINT_SLICES, label_selector=f"!{HEADLESS}"
        )
        self._node_informer: Informer[v1.Node] = informers.informer(
            NODES, field_selector=f"metadata.name={settings.node_name}", transform=_strip_node
        )
        self._own_address_services: set[ObjectKey] = set()
        self._own_addresses_checked_at = clock.monotonic()
        self._ports_by_service: dict[ObjectKey, tuple[Entry, ...]] = {}
        self._rules_writer = MODES[settings.mode](settings, family, self._force_full_sync)
        self._other_modes = [mode for name, mode in MODES.items() if name != settings.mode]
        self._has_written_rules = False
        self._frontend_owners = FrontendOwners()
        self._dirty_services: set[ObjectKey] = set()
        self._needs_full_sync = True
        self._sync_requested_event = asyncio.Event()
        self._udp_frontends: dict[ObjectKey, stale_udp_flows.Frontends] = {}
        self._pending_udp_cleanup: stale_udp_flows.Frontends = {}
        self._needs_full_udp_cleanup = False
        self._started_at = time.time()
        self._trigger_time_by_slice: dict[ObjectKey, str] = {}
        self._pending_trigger_times: list[float] = []
        self._entry_quota = limits.Budget()
        self._skip_reason_by_service: dict[ObjectKey, str] = {}
        self._used_ports_by_service: dict[ObjectKey, str] = {}
        self.sync_progress = Progress()
        self._service_route_manager = service_cidr_routes.ServiceRoutes(
            lambda: (self._service_cidrs(), self._node_ip()), clock, ipv6=self._is_ipv6
        )
        self._service_cidr_informer = informers.informer(SERVICE_CIDRS)
        #: Set once both a ServiceCIDR and this node have addresses of the other IP family.
        self.other_family_used = asyncio.Event()
        # The handlers come last, because they are called at once for objects that are already cached.
        self._slice_informer.add_index("service", _index_by_service)
        self._service_informer.on_change(self._on_service)
        self._slice_informer.on_change(self._on_slice)
        self._slice_informer.add_handler(on_update=self._on_slice_updated)
        self._node_informer.on_change(self._on_node)
        self._service_cidr_informer.on_change(self._on_service_cidr)

    @property
    def node(self) -> v1.Node | None:
        return self._node_informer.lister.get(self._settings.node_name)

    @property
    def is_node_missing(self) -> bool:
        """Whether the API server has reported that this node does not exist."""
        return self._node_informer.has_synced and self.node is None

    def local_endpoint_count(self, key: ObjectKey) -> int:
        """How many ready endpoints of a Service are on this node, as last synced."""
        entries = self._ports_by_service.get(key, ())
        node = self._settings.node_name
        return len(
            {
                item.ip
                for _, backends in entries
                for item in backends.known
                if item.ready and item.node == node
            }
        )

    def health_check_ports(self) -> dict[int, ObjectKey]:
        """Returns the Services by healthCheckNodePort."""
        return {
            port.health_check_node_port: key
            for key, entries in self._ports_by_service.items()
            for port, _ in entries
            if port.health_check_node_port
        }

    def _force_full_sync(self) -> None:
        self._mark_rules_lost()
        self._mark_all_dirty()

    def _mark_rules_lost(self) -> None:
        """Has all rules rewritten, and the UDP flows deleted that started while they were missing."""
        self._rules_writer.force_full_sync()
        self._needs_full_udp_cleanup = True

    def _mark_dirty(self, key: ObjectKey) -> None:
        self._dirty_services.add(key)
        self._request_sync()

    def _mark_all_dirty(self) -> None:
        self._needs_full_sync = True
        self._request_sync()

    def _request_sync(self) -> None:
        if not self._sync_requested_event.is_set():
            now = time.time()
            self.sync_progress.record_queued(now)
            metrics.LAST_QUEUED.labels(self.ip_family).set(now)
        self._sync_requested_event.set()

    def _on_service_cidr(self, _: Object) -> None:
        self._service_route_manager.request_sync()
        self._mark_all_dirty()
        self._detect_other_family()

    def _on_node(self, _: v1.Node) -> None:
        self._mark_all_dirty()
        self._detect_other_family()

    def _detect_other_family(self) -> None:
        cidrs = service_cidr_routes.merged_cidrs(
            self._service_cidr_informer.lister.list(), ipv6=not self._is_ipv6
        )
        if cidrs and self._node_addresses(("InternalIP", "ExternalIP"), other_family=True):
            self.other_family_used.set()

    def _service_cidrs(self) -> tuple[str, ...]:
        return service_cidr_routes.merged_cidrs(self._service_cidr_informer.lister.list(), ipv6=self._is_ipv6)

    def _node_ip(self) -> str:
        return next(iter(self._node_addresses(("InternalIP",)) or self._node_addresses(("ExternalIP",))), "")

    async def maintain_routes(self) -> None:
        """Maintains the Service CIDR routes, concurrently with ``run``.

        The routes of an earlier process stay until the API server responds.
        """
        await self._service_cidr_informer.wait_for_sync()
        await self._node_informer.wait_for_sync()
        await self._service_route_manager.run()

    def _on_service(self, service: v1.Service) -> None:
        metrics.SERVICE_CHANGES.inc()
        self._mark_dirty(key_of(service))

    def _on_slice(self, item: v1.EndpointSlice) -> None:
        metrics.ENDPOINT_CHANGES.inc()
        service = labels_of(item).get(SERVICE_NAME)
        if service:
            self._record_trigger_time(item)
            self._mark_dirty(ObjectKey(namespace_of(item), service))

    def _on_slice_updated(self, old: v1.EndpointSlice, new: v1.EndpointSlice) -> None:
        old_service = labels_of(old).get(SERVICE_NAME)
        if old_service and old_service != labels_of(new).get(SERVICE_NAME):
            self._mark_dirty(ObjectKey(namespace_of(old), old_service))

    def _record_trigger_time(self, item: v1.EndpointSlice) -> None:
        """Records each change trigger time once, for the network programming latency metric."""
        key, trigger_time = key_of(item), annotations_of(item).get(TRIGGER_TIME, "")
        if self._slice_informer.lister.get_by_key(key) is None:
            self._trigger_time_by_slice.pop(key, None)
        elif trigger_time and self._trigger_time_by_slice.get(key) != trigger_time:
            self._trigger_time_by_slice[key] = trigger_time
            with contextlib.suppress(ValueError):
                self._pending_trigger_times.append(parse_time(trigger_time).timestamp())

    async def run(self) -> None:
        if await self._rules_writer.is_installed():
            # An earlier process's rules keep working while the API server is unavailable.
            self.sync_progress.record_synced(time.time(), more=False)
        for informer in (self._service_informer, self._slice_informer, self._node_informer):
            await informer.wait_for_sync()
        self._rules_writer.start()
        try:
            while True:
                self._sync_requested_event.clear()
                start_time = self._clock.monotonic()
                try:
                    await self.sync()
                except subprocesses.CommandError as error:
                    metrics.SYNC_FAILURES[self._settings.mode].labels(self.ip_family).inc()
                    self.sync_progress.record_failure()
                    log.error("sync failed, rewriting all rules: %s", error)
                    self._force_full_sync()
                    await self._clock.sleep(self._settings.min_sync_period)
                    continue
                await self._wait_for_changes(
                    self._settings.min_sync_period - (self._clock.monotonic() - start_time)
                )
        finally:
            self._rules_writer.close()

    async def _wait_for_changes(self, max_batch_seconds: float) -> None:
        """Waits for a change or the sync period. Bursts are batched for up to ``max_batch_seconds``."""
        try:
            async with asyncio.timeout(self._settings.sync_period):
                await self._sync_requested_event.wait()
        except TimeoutError:
            self._needs_full_sync = True
            return
        await self._clock.sleep(
            _BATCH_POLL_SECONDS
            if len(self._dirty_services) < _BURST
            else max(max_batch_seconds, _BATCH_POLL_SECONDS)
        )

    async def sync(self) -> None:
        """Brings the kernel's rules up to date.

        Raises: CommandError.
        """
        start, is_full_sync = time.perf_counter(), self._needs_full_sync
        if self._has_written_rules and is_full_sync and not await self._rules_writer.is_installed():
            self._mark_rules_lost()
        if self._needs_full_udp_cleanup:
            self._needs_full_udp_cleanup = False
            for frontends in self._udp_frontends.values():
                self._pending_udp_cleanup |= frontends
        dirty_keys = self._pop_dirty_services()
        trigger_times, self._pending_trigger_times = self._pending_trigger_times, []
        node = await self._recompute_services(dirty_keys)
        await self._rules_writer.write(self._ports_by_service, dirty_keys, node)
        self._has_written_rules = True
        now = time.time()
        self.sync_progress.record_synced(now, more=self._sync_requested_event.is_set())
        metrics.LAST_SYNC.labels(self.ip_family).set(now)
        for traffic_policy, count in count_ports_without_local_endpoints(
            self._ports_by_service.values()
        ).items():
            metrics.NO_LOCAL_ENDPOINTS.labels(traffic_policy, self.ip_family).set(count)
        for trigger_time in trigger_times:
            # Ignore changes from before this process started.
            if trigger_time >= self._started_at:
                metrics.PROGRAMMING_SECONDS.labels(self.ip_family).observe(now - trigger_time)
        for histogram in (
            metrics.SYNC_SECONDS,
            metrics.FULL_SYNC_SECONDS if is_full_sync else metrics.PARTIAL_SYNC_SECONDS,
        ):
            histogram.labels(self.ip_family).observe(time.perf_counter() - start)
        if is_full_sync:
            await self._remove_other_modes()
        if self._pending_udp_cleanup and await stale_udp_flows.delete_stale_flows(
            self._family, self._pending_udp_cleanup
        ):
            self._pending_udp_cleanup = {}

    async def _remove_other_modes(self) -> None:
        """Removes the other modes' rules, which may have served traffic until now."""
        while self._other_modes:
            try:
                await self._other_modes[-1].remove(self._family)
            except subprocesses.CommandError as error:
                log.warning("rules of another mode could not be removed: %s", error)
                return
            self._other_modes.pop()

    def _pop_dirty_services(self) -> set[ObjectKey]:
        dirty_keys, self._dirty_services = self._dirty_services, set()
        # Programs open and close ports, and a busy cluster never waits long enough for a full sync.
        if self._clock.monotonic() - self._own_addresses_checked_at >= self._settings.sync_period:
            self._own_addresses_checked_at = self._clock.monotonic()
            dirty_keys |= self._own_address_services
        if self._needs_full_sync:
            self._needs_full_sync = False
            dirty_keys = {*self._service_informer.lister.keys(), *self._ports_by_service}
        return dirty_keys

    async def _recompute_services(self, dirty_keys: set[ObjectKey]) -> Node:
        """Recomputes the changed Services and returns the node settings."""
        zone = labels_of(self.node or {}).get(ZONE, "")
        node_ports, all_addresses = await node_port_addresses.select_addresses(
            self._settings, lambda: self._node_addresses(("InternalIP", "ExternalIP")), ipv6=self._is_ipv6
        )
        # IPVS would bind the addresses to its own interface, and remove them from there later.
        own_addresses = OwnAddresses(
            () if self._settings.mode == IPVS else self._node_addresses(("InternalIP", "ExternalIP"))
        )
        queue = deque(sorted(dirty_keys, key=self._creation_order_key))
        while queue:
            key = queue.popleft()
            service = self._service_informer.lister.get_by_key(key)
            ports = tuple(service_ports(service, ipv6=self._is_ipv6)) if service is not None else ()
            ports = self._with_own_addresses(key, service, ports, own_addresses)
            slices = self._service_slices(key) if ports else {}
            problem, over_quota_keys = self._entry_quota.admit(key, limits.count_rule_entries(ports, slices))
            self._report_skipped_service(key, service, problem)
            ports, to_requeue = self._frontend_owners.resolve_conflicts(key, () if problem else ports)
            to_requeue |= over_quota_keys
            entries = self._build_port_entries(ports, slices, zone)
            self._track_udp_frontends(key, entries, node_ports)
            dirty_keys |= to_requeue
            queue.extend(to_requeue)
            if entries:
                self._ports_by_service[key] = entries
            else:
                self._ports_by_service.pop(key, None)
        return Node(
            ip=self._node_ip(),
            pods=self._settings.pod_interface or self._pod_cidr(),
            by_interface=bool(self._settings.pod_interface),
            node_port_addresses=None if all_addresses else tuple(node_ports),
            service_cidrs=self._service_cidrs(),
        )

    def _with_own_addresses(
        self,
        key: ObjectKey,
        service: v1.Service | None,
        ports: tuple[ServicePort, ...],
        own_addresses: OwnAddresses,
    ) -> tuple[ServicePort, ...]:
        """Adds the node's addresses to a Service that has them, and reports the ports that are in use."""
        reported = self._used_ports_by_service.pop(key, "")
        self._own_address_services.discard(key)
        if service is None or not any(node_load_balancers.granted_ports(service)):
            return ports
        self._own_address_services.add(key)
        ports, used_ports = own_addresses.add_to(service, ports)
        if text := ", ".join(map(str, used_ports)):
            self._used_ports_by_service[key] = text
            if text != reported and self._recorder is not None:
                message = f"port {text} is not served on {self._settings.node_name}, where a program uses it"
                involved_object = {**service, "apiVersion": "v1", "kind": "Service"}
                self._recorder.event(involved_object, "Warning", "PortInUse", message)
        return ports

    def _report_skipped_service(self, key: ObjectKey, service: v1.Service | None, problem: str) -> None:
        """Logs a Service that is left out and records an Event, once while the reason stays the same."""
        old_reason = self._skip_reason_by_service.pop(key, "")
        if not problem or service is None:
            return
        self._skip_reason_by_service[key] = problem
        if problem != old_reason:
            message = f"the Service is not proxied: {problem}"
            log.warning("%s: %s", key, message)
            if self._recorder is not None:
                involved_object = {**service, "apiVersion": "v1", "kind": "Service"}
                self._recorder.event(involved_object, "Warning", "Refused", message)

    def _creation_order_key(self, key: ObjectKey) -> tuple[str, ObjectKey]:
        """Sorts Services by age, so that the oldest keeps a contested address after a restart.

        This prevents hijacking an address, such as cluster DNS, through an external IP.
        """
        service = self._service_informer.lister.get_by_key(key) or {}
        return str(metadata(service).get("creationTimestamp") or ""), key

    def _track_udp_frontends(self, key: ObjectKey, entries: tuple[Entry, ...], node_ips: list[str]) -> None:
        """Queues a Service's UDP frontends for stale flow cleanup if they or their rules change.

        The serving endpoints may stay the same: iptables commits each table separately, so a packet that
        arrives between the removal of a reject rule and the new DNAT rule starts an untranslated flow.
        """
        new_frontends = stale_udp_flows.udp_frontends(entries, node_ips)
        old_frontends = self._udp_frontends.pop(key, {})
        for peer in old_frontends.keys() - new_frontends.keys():
            self._pending_udp_cleanup.pop(peer, None)
        if new_frontends:
            self._udp_frontends[key] = new_frontends
            if new_frontends != old_frontends or entries != self._ports_by_service.get(key):
                self._pending_udp_cleanup |= new_frontends

    def _pod_cidr(self) -> str:
        """Returns the cluster CIDR, or this node's pod CIDR if detectLocalMode is NodeCIDR."""
        if self._settings.detect_by_node_cidr:
            return node_addresses.first_address_of_family(
                node_addresses.pod_cidrs(self.node or {}), ipv6=self._is_ipv6
            )
        return self._settings.cluster_cidrs.get(self._family, "")

    def _node_addresses(self, address_types: tuple[str, ...], *, other_family: bool = False) -> list[str]:
        reported_addresses = ((self.node or {}).get("status") or {}).get("addresses") or ()
        node_ips = (str(item["address"]) for item in reported_addresses if item.get("type") in address_types)
        return list(canonical_ips_of_family(node_ips, ipv6=self._is_ipv6 != other_family))

    def _service_slices(self, key: ObjectKey) -> dict[str, list[v1.EndpointSlice]]:
        indexed_slices = self._slice_informer.lister.by_index("service", str(key))
        return slices_by_port(item for item in indexed_slices if item.get("addressType") == self.ip_family)

    def _build_port_entries(
        self, ports: Iterable[ServicePort], slices: Mapping[str, list[v1.EndpointSlice]], zone: str
    ) -> tuple[Entry, ...]:
        entries = []
        for port in ports:
            endpoints = slice_endpoints(slices.get(port.port_name, ()), port.port_name, port.protocol)
            entries.append((port, categorize_endpoints(port, endpoints, self._settings.node_name, zone)))
        return tuple(entries)


def _index_by_service(item: v1.EndpointSlice) -> Iterable[str]:
    service = labels_of(item).get(SERVICE_NAME)
    return (f"{namespace_of(item)}/{service}",) if service else ()


def _strip_node(node: Object) -> Object:
    meta = node.get("metadata") or {}
    metadata_keys = ("name", "uid", "resourceVersion", "labels", "deletionTimestamp")
    return {
        "metadata": {key: meta[key] for key in metadata_keys if key in meta},
        "spec": {key: (node.get("spec") or {}).get(key) for key in ("taints", "podCIDR", "podCIDRs")},
        "status": {"addresses": (node.get("status") or {}).get("addresses") or []},
    }
