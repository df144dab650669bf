"""Compiles Gateways and their routes into the routing model, and computes their status."""

from __future__ import annotations

import contextlib
import logging
import re
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence

import msgspec

from control_plane.api.meta import Object, ObjectKey, key_of, labels_of, name_of, uid_of
from control_plane.api.resources import GroupVersionResource
from control_plane.lib.gateway import (
    backend_tls,
    client_certificates,
    gateway_conditions,
    hosts,
    kinds,
    listener_sets,
    listeners,
    route_attachment,
    route_rules,
    server_names,
)
from control_plane.lib.gateway.conditions_and_precedence import ConditionState, States, sort_key
from control_plane.lib.gateway.endpoint_selection import SlicesOf
from control_plane.lib.gateway.listeners import Listener
from control_plane.lib.gateway.model import (
    Backend,
    Certificate,
    Choice,
    Frontend,
    Path,
    Plan,
    Split,
    VirtualHost,
    certificate_name,
    short_hash,
)
from control_plane.lib.gateway.references import Grants, Owner, Problem, References, secret_key

log = logging.getLogger(__name__)

CONTROLLER = "kubeforge.io/gateway"
CLASS = "kubeforge"
GATEWAY_NAME = "gateway.networking.k8s.io/gateway-name"
SHARED_SERVICE = ObjectKey("kube-system", "gateway")
LABELS = {"app.kubernetes.io/managed-by": "kubeforge-gateway"}
_OPAQUE = ("TLSRoute", "TCPRoute")
"""Route kinds that forward byte streams. BackendTLSPolicies apply only if the listener terminates TLS."""
_STREAMS = ("passthrough", "terminate", "tcp")


class Cluster(msgspec.Struct, frozen=True):
    """The API objects from which Gateways are compiled.

    ``port_of`` maps a Gateway's port to HAProxy's, or to 0 if that is not known yet. It is None if all
    Gateways share the node addresses. ``rejected`` has the UIDs of the routes that must fail closed.
    """

    objects: Mapping[GroupVersionResource, list[Object]]
    namespaces: Iterable[Object]
    services: Mapping[ObjectKey, Object]
    secrets: Mapping[ObjectKey, Object]
    config_maps: Mapping[ObjectKey, Object]
    slices_of: SlicesOf
    port_of: Callable[[ObjectKey, int], int] | None = None
    rejected: frozenset[str] = frozenset()


class ListenerSetVerdict(msgspec.Struct, frozen=True):
    """The status to report for a ListenerSet. ``listeners`` is as in ``GatewayVerdict``."""

    listener_set: Object
    states: States
    listeners: tuple[tuple[Listener, int], ...]


class GatewayVerdict(msgspec.Struct, frozen=True):
    """The status to report for a Gateway."""

    gateway: Object
    states: States
    listeners: tuple[tuple[Listener, int], ...]
    """Each listener with its number of attached routes."""
    sets: tuple[ListenerSetVerdict, ...] = ()


class RouteVerdict(msgspec.Struct, frozen=True):
    """The status to report for a route."""

    route: Object
    parents: tuple[tuple[Object, States], ...]
    """Each parentRef with its conditions."""


class Outcome(msgspec.Struct, frozen=True):
    """The routing plan and the status of all objects that it was compiled from."""

    plan: Plan
    gateways: tuple[GatewayVerdict, ...] = ()
    routes: tuple[RouteVerdict, ...] = ()
    policies: tuple[backend_tls.PolicyVerdict, ...] = ()


def managed_gateways(objects: Mapping[GroupVersionResource, list[Object]]) -> list[Object]:
    """The Gateways of this controller's classes, the oldest first."""
    classes = {
        name_of(gateway_class)
        for gateway_class in objects.get(kinds.CLASSES, ())
        if is_managed_class(gateway_class)
    }
    gateways = [
        gateway
        for gateway in objects.get(kinds.GATEWAYS, ())
        if gateway["spec"].get("gatewayClassName") in classes
    ]
    return sorted(gateways, key=sort_key)


def is_managed_class(item: Object) -> bool:
    spec = item["spec"]
    return spec.get("controllerName") == CONTROLLER and not spec.get("parametersRef")


def gateway_service_key(gateway: ObjectKey) -> ObjectKey:
    """Returns the key of the LoadBalancer Service that provides the Gateway's address.

    Source: GEP-1762.
    """
    name = f"{gateway.name}-{CLASS}"
    is_valid_name = re.fullmatch(r"[a-z][-a-z0-9]{,62}", name)
    return ObjectKey(gateway.namespace, name if is_valid_name else f"gateway-{short_hash(gateway.name)}")


def gateway_label_value(name: str) -> str:
    """A Gateway's name as the value of a label."""
    return name if len(name) <= 63 else short_hash(name)


def uses_load_balancers(services: Mapping[ObjectKey, Object]) -> bool:
    """Whether each Gateway gets its own load balancer, which the shared Service's presence indicates."""
    return LABELS.items() <= labels_of(services.get(SHARED_SERVICE) or {}).items()


def node_port_resolver(services: Mapping[ObjectKey, Object]) -> Callable[[ObjectKey, int], int]:
    """Maps Gateway ports to their Service's node ports, which HAProxy can bind without conflicts."""

    def resolve_node_port(gateway: ObjectKey, port: int) -> int:
        service = services.get(gateway_service_key(gateway)) or {}
        if labels_of(service).get(GATEWAY_NAME) is None:
            return 0
        node_ports = [
            entry.get("nodePort") or 0
            for entry in service["spec"].get("ports") or ()
            if entry["port"] == port
        ]
        return int(node_ports[0]) if node_ports else 0

    return resolve_node_port


def secrets_of(objects: Mapping[GroupVersionResource, list[Object]]) -> set[ObjectKey]:
    """Returns the listener and backend certificate Secrets that are referenced with permission."""
    grants = Grants(objects.get(kinds.GRANTS, ()))
    return {
        key
        for owner, item in _listener_owners(objects)
        for ref in _certificate_references(item)
        if (key := secret_key(owner, ref))
        and grants.allows_reference(owner.kind, owner.key.namespace, "Secret", key)
    }


def _certificate_references(item: Object) -> Iterable[Object]:
    for listener in item["spec"].get("listeners") or ():
        yield from (listener.get("tls") or {}).get("certificateRefs") or ()
    if backend_cert_ref := _backend_certificate_ref(item):
        yield backend_cert_ref


def _backend_certificate_ref(gateway: Object) -> Object | None:
    """Returns the reference to the client certificate that the Gateway presents to backends."""
    return ((gateway["spec"].get("tls") or {}).get("backend") or {}).get("clientCertificateRef")


def _listener_owners(objects: Mapping[GroupVersionResource, list[Object]]) -> Iterable[tuple[Owner, Object]]:
    """Yields our Gateways, and the ListenerSets of those that allow any."""
    sets_by_gateway = listener_sets.group_by_gateway(objects.get(kinds.LISTENER_SETS, ()))
    for gateway in managed_gateways(objects):
        yield Owner("Gateway", key_of(gateway)), gateway
        if listener_sets.allowed_listener_namespaces(gateway)["from"] != "None":
            for listener_set in sets_by_gateway.get(key_of(gateway), ()):
                yield listener_sets.owner_of(listener_set), listener_set


def config_maps_of(objects: Mapping[GroupVersionResource, list[Object]]) -> set[ObjectKey]:
    """Returns the backend and client CA ConfigMaps that are referenced with permission."""
    grants = Grants(objects.get(kinds.GRANTS, ()))
    return backend_tls.config_maps_of(objects.get(kinds.BACKEND_TLS, ())).union(
        *(client_certificates.config_maps_of(gateway, grants) for gateway in managed_gateways(objects))
    )


def build_plan(cluster: Cluster) -> Outcome:
    return _Planner(cluster).plan()


class _Planner:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._backend_tls_policies = backend_tls.Policies(
            cluster.objects.get(kinds.BACKEND_TLS, ()), cluster.config_maps, cluster.services
        )
        self._reference_resolver = References(
            Grants(cluster.objects.get(kinds.GRANTS, ())),
            cluster.services,
            cluster.secrets,
            cluster.config_maps,
            cluster.slices_of,
            self._backend_tls_policies,
        )
        self._client_cert_validations = client_certificates.Validations(self._reference_resolver)
        self._pems_by_secret: dict[ObjectKey, bytes] = {}
        self._backend_client_certificates: dict[ObjectKey, str] = {}
        """The name of each Gateway's backend client certificate."""
        self._unresolved_refs: dict[ObjectKey, Problem] = {}
        """Why a Gateway's backend client certificate could not be resolved."""
        self._backends: dict[str, Backend] = {}
        self._traffic_splits: dict[str, Split] = {}
        self._attached_route_counts: Counter[tuple[Owner, str]] = Counter()
        self._route_matches: dict[tuple[int, str, str], list[route_rules.Match]] = {}
        """Matches by port, listener hostname and route hostname."""

    def plan(self) -> Outcome:
        gateways = managed_gateways(self._cluster.objects)
        served_kinds = frozenset(route.kind for route in kinds.ROUTES if route in self._cluster.objects)
        ports = listeners.Ports(self._cluster.port_of)
        reader = listeners.Reader(
            self._reference_resolver, self._client_cert_validations, served_kinds, ports, self._pems_by_secret
        )
        labels = {name_of(namespace): labels_of(namespace) for namespace in self._cluster.namespaces}
        by_gateway = listener_sets.group_by_gateway(self._cluster.objects.get(kinds.LISTENER_SETS, ()))
        by_owner: dict[Owner, Sequence[Listener]] = {}
        sets_by_gateway: dict[ObjectKey, list[listener_sets.AttachedListenerSet]] = {}
        for gateway in gateways:
            key = key_of(gateway)
            self._load_backend_client_certificate(gateway)
            owner = Owner("Gateway", key)
            direct_listeners = by_owner[owner] = reader.read(
                gateway, owner, gateway["spec"].get("listeners") or ()
            )
            sets_by_gateway[key] = listener_sets.attach_listener_sets(
                gateway, by_gateway.get(key, ()), direct_listeners, reader, labels
            )
            by_owner |= {
                listener_sets.owner_of(attached_set.item): attached_set.listeners
                for attached_set in sets_by_gateway[key]
            }
            ports.reserve_ports(
                [
                    *direct_listeners,
                    *(
                        listener
                        for attached_set in sets_by_gateway[key]
                        for listener in attached_set.listeners
                    ),
                ]
            )
        verdicts = [
            RouteVerdict(route, tuple(self._attach_route(route, parents)))
            for resource in kinds.ROUTES
            for item in sorted(self._cluster.objects.get(resource, ()), key=sort_key)
            if (route := {**item, "kind": resource.kind})
            and (parents := route_attachment.resolve_parent_refs(route, by_owner, labels))
        ]
        ca_bundles = self._backend_tls_policies.ca_bundles | self._client_cert_validations.ca_bundles
        programmed_listeners = [
            entry for group in by_owner.values() for entry in group if entry.is_programmed
        ]
        return Outcome(
            Plan(
                backends=tuple(self._backends.values()),
                certificates=tuple(
                    Certificate(certificate_name(key), (), pem)
                    for key, pem in sorted(self._pems_by_secret.items())
                ),
                frontends=tuple(
                    self._build_frontend([entry for entry in programmed_listeners if entry.port == port])
                    for port in sorted({entry.port for entry in programmed_listeners})
                ),
                splits=tuple(self._traffic_splits.values()),
                authorities=tuple(bundle for _, bundle in sorted(ca_bundles.items())),
            ),
            tuple(
                self._gateway_verdict(
                    gateway, by_owner[Owner("Gateway", key_of(gateway))], sets_by_gateway[key_of(gateway)]
                )
                for gateway in gateways
            ),
            tuple(verdicts),
            tuple(self._backend_tls_policies.policy_verdicts()),
        )

    def _load_backend_client_certificate(self, gateway: Object) -> None:
        if ref := _backend_certificate_ref(gateway):
            key = key_of(gateway)
            try:
                secret, pem = self._reference_resolver.resolve_certificate_ref(Owner("Gateway", key), ref)
                self._pems_by_secret[secret] = pem
                self._backend_client_certificates[key] = certificate_name(secret)
            except Problem as problem:
                is_forbidden = problem.reason == "RefNotPermitted"
                reason = problem.reason if is_forbidden else "InvalidClientCertificateRef"
                self._unresolved_refs[key] = Problem(reason, problem.message)

    def _attach_route(
        self, route: Object, parents: list[route_attachment.Parent]
    ) -> Iterable[tuple[Object, States]]:
        by_policy = route["kind"] not in _OPAQUE
        rules = self._build_rules(route, by_policy=by_policy)
        rule_variants = {(by_policy, ""): rules}
        is_served = not rules.refused or len(rules.refused) < rules.count
        for parent in parents:
            states = {"Accepted": parent.accepted}
            if parent.accepted.is_true and rules.refused:
                message = "; ".join(problem.message for problem in rules.refused)
                if is_served:
                    states["PartiallyInvalid"] = ConditionState(
                        True, "UnsupportedValue", f"Dropped Rule {message}"
                    )
                else:
                    states["Accepted"] = ConditionState(False, "UnsupportedValue", message)
            problem = rules.unresolved[0] if rules.unresolved else None
            states["ResolvedRefs"] = (
                ConditionState(False, problem.reason, problem.message)
                if problem
                else ConditionState(True, "ResolvedRefs")
            )
            yield parent.reference, states
            # A route that is not accepted because of its rules still answers their requests with errors.
            for listener, names in parent.listeners:
                self._attached_route_counts[listener.owner, listener.name] += states["Accepted"].is_true
                # Traffic that a listener decrypts may be re-encrypted for the backend.
                variant = (
                    by_policy or listener.protocol == "terminate",
                    self._backend_client_certificates.get(listener.gateway, ""),
                )
                variant_rules = rule_variants.get(variant) or self._build_rules(
                    route, by_policy=variant[0], certificate=variant[1]
                )
                rule_variants[variant] = variant_rules
                if states["Accepted"].is_true:
                    self._backend_tls_policies.record_gateway_backends(
                        listener.gateway, variant_rules.services
                    )
                self._backends |= variant_rules.backends
                self._traffic_splits |= variant_rules.splits
                for host in names if variant_rules.matches or states["Accepted"].is_true else ():
                    self._route_matches.setdefault((listener.port, listener.host, host), []).extend(
                        variant_rules.matches
                    )

    def _build_rules(
        self, route: Object, *, by_policy: bool, certificate: str = ""
    ) -> route_rules.CompiledRoute:
        references = msgspec.structs.replace(self._reference_resolver, certificate=certificate)
        try:
            if uid_of(route) in self._cluster.rejected:
                return route_rules.compile_rejected_route(route, sort_key(route))
            if route["kind"] in ("HTTPRoute", "GRPCRoute"):
                return route_rules.compile_route(route, sort_key(route), references)
            return route_rules.compile_stream_route(route, sort_key(route), references, by_policy=by_policy)
        except Exception as error:  # One route must not stop the routes of other namespaces.
            log.debug("%s %s cannot be compiled", route["kind"], key_of(route), exc_info=True)
            problem = Problem("UnsupportedValue", f"the route cannot be compiled: {error!r}")
            rejected_route = route_rules.CompiledRoute()
            with contextlib.suppress(Exception):  # Not even its matches may be readable.
                rejected_route = route_rules.compile_rejected_route(route, sort_key(route))
            return msgspec.structs.replace(rejected_route, count=1, refused=[problem])

    def _build_frontend(self, port_listeners: list[Listener]) -> Frontend:
        """Builds the frontend for all listeners that share a port."""
        port, protocol = port_listeners[0].port, port_listeners[0].protocol
        by_listener: dict[str, list[str]] = {entry.host: [] for entry in port_listeners}
        for port_number, parent_host, host in self._route_matches:
            if port_number == port and parent_host in by_listener:
                by_listener[parent_host].append(host)
        vhosts = []
        for host in sorted(
            {*by_listener, *(host for route_hosts in by_listener.values() for host in route_hosts)}
        ):
            # The most specific listener gets all of a host's requests, and within it the most specific
            # routes.
            parent_host = hosts.most_specific_pattern(by_listener, host)
            route_host = hosts.most_specific_pattern(by_listener[parent_host], host)
            matches = dict.fromkeys(self._route_matches.get((port, parent_host, route_host), ()))
            vhosts.append(
                _build_virtual_host(host, sorted(matches, key=lambda match: match.rank), protocol in _STREAMS)
            )
        return Frontend(
            port=port,
            public=port_listeners[0].public,
            protocol=protocol,
            places=tuple(vhosts),
            certificates=tuple(server_names.listener_certificates(port_listeners, self._pems_by_secret)),
            clients=port_listeners[0].clients,
        )

    def _listeners_with_route_counts(self, items: Iterable[Listener]) -> tuple[tuple[Listener, int], ...]:
        return tuple((entry, self._attached_route_counts[entry.owner, entry.name]) for entry in items)

    def _gateway_verdict(
        self,
        gateway: Object,
        own_listeners: Sequence[Listener],
        attached_sets: Iterable[listener_sets.AttachedListenerSet],
    ) -> GatewayVerdict:
        return GatewayVerdict(
            gateway,
            gateway_conditions.compute_conditions(
                gateway, own_listeners, self._unresolved_refs.get(key_of(gateway))
            ),
            self._listeners_with_route_counts(own_listeners),
            tuple(
                ListenerSetVerdict(
                    attached_set.item,
                    attached_set.states,
                    self._listeners_with_route_counts(attached_set.listeners),
                )
                for attached_set in attached_sets
            ),
        )


def _build_virtual_host(host: str, matches: list[route_rules.Match], is_stream: bool) -> VirtualHost:
    """Builds a host's routing from ordered ``matches``. Each path lists all choices that can apply."""
    if is_stream:
        return VirtualHost(host, target=matches[0].choice.target if matches else "")
    paths = []
    for path, is_prefix in sorted({(match.path, match.is_prefix) for match in matches}):
        choices: list[Choice] = []
        for match in matches:
            if _match_covers_path(match, path, is_prefix):
                choices.append(match.choice)
                if not match.choice.conditions:
                    break
        paths.append(Path(path, is_prefix, tuple(dict.fromkeys(choices))))
    return VirtualHost(host, tuple(paths))


def _match_covers_path(match: route_rules.Match, path: str, is_prefix: bool) -> bool:
    """Whether the match covers all requests that are routed to ``path``."""
    if match.is_prefix:
        return f"{path}/".startswith(match.path)
    return not is_prefix and match.path == path
