"""Entry point of cluster-dns: answers for the cluster domain, forwards the rest."""

import asyncio
import ipaddress
import os
import sys
from collections.abc import Iterable
from pathlib import Path

from prometheus_client import REGISTRY

from control_plane import GIT_VERSION
from control_plane.api import node_addresses
from control_plane.api.meta import Object, labels_of, name_of, namespace_of
from control_plane.api.name_servers import parse_server
from control_plane.api.resources import ENDPOINT_SLICES, NAMESPACES, NODES, SERVICES
from control_plane.client.config import ConfigError, load_kubeconfig
from control_plane.client.informer import SharedInformerFactory
from control_plane.client.rest import Client
from control_plane.component_base import app, logs
from control_plane.component_base.endpoints import Instance, Registration, trim_node_fields
from control_plane.component_base.flags import Flag, FlagSet, UsageError, Values
from control_plane.component_base.serving import HealthServer
from control_plane.lib.clock import RealClock
from control_plane.services.cluster_dns.forward import Forwarder, ResolvConf, read_resolv_conf
from control_plane.services.cluster_dns.overrides import Overrides
from control_plane.services.cluster_dns.resolved_names import ResolvedNames
from control_plane.services.cluster_dns.responder import Responder
from control_plane.services.cluster_dns.server import AccessList, DnsServer, Network
from control_plane.services.cluster_dns.zone import SERVICE_NAME, Sources, Zone

#: Seconds to allow for the nodes' Service rules to stop sending clients to this instance.
_DRAIN_SECONDS = 0.5

FLAG_SET = FlagSet(
    "cluster-dns",
    (
        Flag("kubeconfig", "string", "", "path to the kubeconfig"),
        Flag("cluster-domain", "string", "cluster.local", "the DNS zone to serve"),
        Flag("bind-address", "strings", (), "addresses to listen on"),
        Flag("port", "int", 53, "port for UDP and TCP"),
        Flag("hostname-override", "string", "", "name of this node (default: the host name)"),
        Flag("cluster-cidr", "strings", (), "pod CIDRs from which queries are accepted"),
        Flag(
            "cluster-dns",
            "strings",
            (),
            "addresses of the kube-dns Service, published as the zone's name server",
        ),
        Flag(
            "allow-cidrs", "strings", (), "additional client networks, besides pods and the nodes' addresses"
        ),
        Flag("resolv-conf", "string", "/etc/resolv.conf", "upstream name servers for all other names"),
        Flag(
            "upstream-servers", "strings", (), "name servers (address[:port]) to use instead of --resolv-conf"
        ),
        Flag("stub-domains", "strings", (), "domain=address[:port] pairs for domains with their own servers"),
        Flag("hosts", "strings", (), "name=address or *.domain=address pairs to answer without forwarding"),
        Flag("register", "bool", True, "maintain an EndpointSlice for the kube-dns Service"),
        Flag("healthz-bind-address", "string", "127.0.0.1:10262", "address for health checks and metrics"),
    ),
)


class Listers:
    """The informers behind the zone's sources."""

    def __init__(self, informers: SharedInformerFactory) -> None:
        self.service_informer = informers.informer(SERVICES)
        self.endpoint_slice_informer = informers.informer(ENDPOINT_SLICES)
        self.namespace_informer = informers.informer(NAMESPACES)
        self.service_informer.add_index("ip", _service_ips)
        self.endpoint_slice_informer.add_index("service", _index_slice_by_service)
        self.endpoint_slice_informer.add_index("ip", _headless_slice_ips)

    @property
    def has_synced(self) -> bool:
        return all(
            item.has_synced
            for item in (self.service_informer, self.endpoint_slice_informer, self.namespace_informer)
        )

    def register_cache_invalidation(self, responder: Responder) -> None:
        """Makes each change drop the cached responses that depend on it."""

        def on_slice_changed(*items: Object) -> None:
            responder.invalidate_services(
                *(service for item in items for service in _index_slice_by_service(item))
            )

        self.service_informer.on_change(
            lambda item: responder.invalidate_services(f"{namespace_of(item)}/{name_of(item)}")
        )
        self.endpoint_slice_informer.add_handler(
            on_add=on_slice_changed, on_update=on_slice_changed, on_delete=on_slice_changed
        )
        self.namespace_informer.on_change(lambda _: responder.invalidate_services())

    def zone_sources(self) -> Sources:
        return Sources(
            service=lambda namespace, name: self.service_informer.lister.get(name, namespace),
            services_by_ip=lambda ip: self.service_informer.lister.by_index("ip", ip),
            slices=lambda namespace, name: self.endpoint_slice_informer.lister.by_index(
                "service", f"{namespace}/{name}"
            ),
            slices_by_ip=lambda ip: self.endpoint_slice_informer.lister.by_index("ip", ip),
            namespace_exists=lambda name: self.namespace_informer.lister.get(name) is not None,
        )


def _service_ips(service: Object) -> Iterable[str]:
    return [ip for ip in service["spec"].get("clusterIPs") or () if ip != "None"]


def _index_slice_by_service(item: Object) -> Iterable[str]:
    service = labels_of(item).get(SERVICE_NAME)
    return (f"{namespace_of(item)}/{service}",) if service else ()


def _headless_slice_ips(item: Object) -> Iterable[str]:
    if "service.kubernetes.io/headless" not in labels_of(item):
        return ()
    return [ip for endpoint in item.get("endpoints") or () for ip in endpoint.get("addresses") or ()]


def parse_client_networks(values: Values) -> list[Network]:
    """Parses the client networks that may send queries. Raises: UsageError."""
    networks: list[Network] = []
    for flag in ("cluster-cidr", "allow-cidrs"):
        try:
            networks += [ipaddress.ip_network(text) for text in values.get_string_list(flag)]
        except ValueError as error:
            raise UsageError(f"--{flag}: {error}") from error
    return networks


def parse_cluster_dns_addresses(values: Values) -> tuple[str, ...]:
    """Parses the addresses in ``--cluster-dns``. Raises: UsageError."""
    try:
        return tuple(str(ipaddress.ip_address(text)) for text in values.get_string_list("cluster-dns"))
    except ValueError as error:
        raise UsageError(f"--cluster-dns: {error}") from error


def upstream_servers(values: Values) -> tuple[str, ...]:
    """The servers of --resolv-conf, except addresses that lead back to cluster DNS. Raises UsageError."""
    return read_resolv_conf(values.get_string("resolv-conf"), _own_addresses(values))


def _own_addresses(values: Values) -> frozenset[str]:
    listen_addresses = values.get_string_list("bind-address") if values.get_int("port") == 53 else ()
    return frozenset((*listen_addresses, *parse_cluster_dns_addresses(values)))


def parse_overrides(values: Values) -> Overrides:
    """Checks the configured servers and hosts. Raises UsageError."""
    listen_addresses = {
        (address, values.get_int("port")) for address in values.get_string_list("bind-address")
    }
    listen_addresses |= {(address, 53) for address in parse_cluster_dns_addresses(values)}
    try:
        for text in (*values.get_string_list("upstream-servers"), *values.get_string_list("stub-domains")):
            if parse_server(text.rpartition("=")[2]) in listen_addresses:
                raise ValueError(f"{text} is cluster DNS itself, so queries would loop")
        return Overrides(values.get_string_list("stub-domains"), values.get_string_list("hosts"))
    except ValueError as error:
        raise UsageError(f"--upstream-servers, --stub-domains or --hosts: {error}") from error


def validate(values: Values) -> None:
    """Checks the flags for ``--validate-only``. Raises: UsageError."""
    parse_client_networks(values)
    parse_overrides(values)


async def serve(values: Values, stop: asyncio.Event) -> None:
    try:
        config = load_kubeconfig(values.get_string("kubeconfig"))
    except ConfigError as error:
        raise UsageError(str(error)) from error
    addresses = values.get_string_list("bind-address")
    if not addresses:
        raise UsageError("--bind-address is required: set the addresses to listen on")
    clock = RealClock()
    client_networks, name_servers = parse_client_networks(values), parse_cluster_dns_addresses(values)
    servers = values.get_string_list("upstream-servers") or ResolvConf(
        values.get_string("resolv-conf"), _own_addresses(values), clock
    )
    directory = os.environ.get("STATE_DIRECTORY")  # systemd sets it.
    on_resolved = ResolvedNames(Path(directory), clock).add if directory else lambda question: None
    forwarder = Forwarder(servers, clock, overrides=parse_overrides(values), on_resolved=on_resolved)
    async with Client(config, f"cluster-dns/{GIT_VERSION}") as client:
        informers = SharedInformerFactory(client, clock)
        listers = Listers(informers)
        zone = Zone(values.get_string("cluster-domain"), listers.zone_sources(), name_servers)
        responder = Responder(zone, forwarder.forward, ready=lambda: listers.has_synced, forwarder=forwarder)
        listers.register_cache_invalidation(responder)
        access_list = AccessList(client_networks)
        server = DnsServer(responder, access_list)
        nodes = informers.informer(NODES, transform=trim_node_fields)
        nodes.on_change(
            lambda _: access_list.replace_networks([*client_networks, *_node_networks(nodes.lister.list())])
        )
        port = values.get_int("port")
        instance = Instance(
            service="kube-dns",
            manager="cluster-dns.kubeforge.io",
            node_name=values.node_name(),
            address=addresses[0],
            ports=(("dns", "UDP", port), ("dns-tcp", "TCP", port)),
        )
        registration = Registration(client, informers, clock, instance)
        workers = [("informers", informers.run)]
        if values.get_bool("register"):
            workers.append(("registration", registration.run))
        health = HealthServer(
            checks={"sync": lambda: "" if listers.has_synced else "informers are not synced"},
            name="cluster-dns",
            flags=values,
        )
        host, _, health_port = values.get_string("healthz-bind-address").rpartition(":")
        await health.start(host, int(health_port), None)
        for address in addresses:
            await server.start(address, port)
        REGISTRY.register(responder.metrics)
        app.notify("READY=1")
        try:
            await app.run_until_stopped(stop, *workers)
            if values.get_bool("register"):
                await registration.mark_terminating()
                # Keep serving until clients are routed to other instances.
                await clock.sleep(_DRAIN_SECONDS)
        finally:
            REGISTRY.unregister(responder.metrics)
            await server.stop()
            await health.stop()


def _node_networks(nodes: Iterable[Object]) -> list[Network]:
    """Returns the node IPs. Invalid ones are skipped so that other nodes are still served."""
    return [ipaddress.ip_network(ip) for node in nodes for ip in node_addresses.reported_ips(node)]


def main() -> None:
    """Parses the command line and runs; exits 1 with one line for a bad flag or file."""
    values = FLAG_SET.parse_or_exit(sys.argv[1:], GIT_VERSION, validate)
    logs.start(values)
    raise SystemExit(app.run(lambda stop: serve(values, stop)))


if __name__ == "__main__":
    main()
