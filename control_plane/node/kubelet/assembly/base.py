"""Builds the shared dependencies: the runtime cache, API access and the pod worker registry."""

import asyncio
from collections.abc import Iterator

import msgspec

from control_plane.api import v1
from control_plane.client import events, rest
from control_plane.lib.clock import Clock
from control_plane.node.kubelet import event_reporter, informers, startup, tokens
from control_plane.node.kubelet.cri.client import RuntimeClient
from control_plane.node.kubelet.informers import Informers
from control_plane.node.kubelet.machine import Machine
from control_plane.node.kubelet.options import Options
from control_plane.node.kubelet.pods import static
from control_plane.node.kubelet.pods.mirror import MirrorClient
from control_plane.node.kubelet.pods.static import Source
from control_plane.node.kubelet.pods.workers import PodWorkers
from control_plane.node.kubelet.runtime.cgroups import CgroupManager
from control_plane.node.kubelet.runtime.health import RuntimeHealth
from control_plane.node.kubelet.runtime.pleg import RuntimeCache
from control_plane.node.kubelet.tokens import TokenManager
from control_plane.node.kubelet.tracing import Spans
lazy from control_plane.node.kubelet.node import systemd
lazy from control_plane.node.kubelet.pods.static_url import UrlSource


class Host(msgspec.Struct, frozen=True, kw_only=True):
    """The options and host facts that are known at startup. ``image_fs`` is a path on the imagefs."""

    options: Options
    clock: Clock
    machine: Machine
    addresses: tuple[str, ...]
    image_fs: str
    #: A path on the filesystem of the writable layers. It is empty if the runtime reports none.
    container_fs: str = ""
    runtime: RuntimeClient
    identity: startup.RuntimeIdentity
    cgroup_driver: str
    spans: Spans = Spans()


class ApiServer(msgspec.Struct, frozen=True, kw_only=True):
    """The clients of the API server. A standalone kubelet has none."""

    client: rest.Client
    informers: Informers
    recorder: events.EventRecorder
    tokens: TokenManager


class Base(msgspec.Struct, frozen=True, kw_only=True):
    """The dependencies that all components share. Setting ``node_changed`` triggers a node status update."""

    host: Host
    group: asyncio.TaskGroup
    api: ApiServer | None
    cgroups: CgroupManager | None
    static: tuple[Source, ...]
    mirrors: MirrorClient
    workers: PodWorkers
    report: event_reporter.Reporter
    node_changed: asyncio.Event
    health: RuntimeHealth
    cache: RuntimeCache

    def cached_node(self) -> v1.Node | None:
        """The Node object as last seen."""
        return self.api.informers.node.lister.get(self.host.options.node_name) if self.api else None


def _build_api_clients(client: rest.Client, host: Host) -> ApiServer:
    name = host.options.node_name
    return ApiServer(
        client=client,
        informers=informers.build_informers(client, name),
        recorder=events.EventRecorder(client, "kubelet", host=name, clock=host.clock),
        tokens=tokens.TokenManager(client, host.clock),
    )


def _build_cgroup_manager(host: Host) -> CgroupManager | None:
    config, driver = host.options.config, host.cgroup_driver
    if not config.cgroups_per_qos:
        return None
    if driver != "systemd":
        return CgroupManager(driver, parent=config.cgroup_root)
    return CgroupManager(driver, systemd.Manager(), parent=config.cgroup_root)


def _static_pod_sources(host: Host) -> Iterator[static.Source]:
    config, node_name = host.options.config, host.options.node_name
    if config.static_pod_path:
        yield static.DirectorySource(config.static_pod_path, node_name, config.file_check_frequency)
    if config.static_pod_url:
        headers, seconds = config.static_pod_url_header, config.http_check_frequency
        yield UrlSource(config.static_pod_url, headers, node_name, seconds, host.clock)


def build_base_dependencies(host: Host, client: rest.Client | None, group: asyncio.TaskGroup) -> Base:
    options, clock, runtime = host.options, host.clock, host.runtime
    api = _build_api_clients(client, host) if client is not None else None
    sources = tuple(_static_pod_sources(host))
    workers = PodWorkers(
        lambda: (
            all(source.has_synced for source in sources) and (api is None or api.informers.pods.has_synced)
        )
    )
    node_changed = asyncio.Event()

    def cached_node() -> v1.Node | None:
        return api.informers.node.lister.get(options.node_name) if api else None

    def on_health_changed() -> None:
        node_changed.set()
        workers.wake_all()

    return Base(
        host=host,
        group=group,
        api=api,
        cgroups=_build_cgroup_manager(host),
        static=sources,
        mirrors=MirrorClient(client, options.node_name, cached_node),
        workers=workers,
        report=event_reporter.Reporter(
            api.recorder if api else None, options.node_name, own_node=cached_node
        ),
        node_changed=node_changed,
        health=RuntimeHealth(runtime, host.identity.version, clock, on_health_changed, cached_node),
        cache=RuntimeCache(
            runtime, clock, workers.wake, host.identity.name, ipv6_first=":" in host.addresses[0]
        ),
    )
