"""Compiles Gateways and their routes into the routing model, and computes their status."""

import contextlib
import functools
import logging
import re
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

import msgspec

from control_plane.api.meta import Object, ObjectKey, key_of, labels_of, name_of, namespace_of, uid_of
from control_plane.api.resources import GroupVersionResource
from control_plane.lib.gateway import (
    acme_challenges,
    backend_tls,
    budget,
    client_certificates,
    gateway_conditions,
    hosts,
    kinds,
    limits,
    listener_sets,
    listeners,
    route_attachment,
    route_budget,
    route_cost,
    route_rules,
    server_names,
    virtual_hosts,
)
from control_plane.lib.gateway.conditions_and_precedence import ConditionState, States, sort_key
from control_plane.lib.gateway.endpoint_selection import ServiceBackends, SlicesOf
from control_plane.lib.gateway.host_ownership import HostUse
from control_plane.lib.gateway.ingress_classes import DEFAULT_RESERVED_PORTS, STANDARD_PORTS
from control_plane.lib.gateway.listeners import Listener
from control_plane.lib.gateway.model import (
    ANY,
    Backend,
    Certificate,
    Challenge,
    Choice,
    Fault,
    Frontend,
    Plan,
    Split,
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
type _Variant = tuple[bool, str]
"""Whether BackendTLSPolicies apply to a route, and the client certificate for its backends."""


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
    refused_hosts: Collection[HostUse] = frozenset()
    has_exclusive_hosts: bool = False
    ingress_ports: tuple[int, int] = STANDARD_PORTS
    reserved_ports: tuple[range, ...] = DEFAULT_RESERVED_PORTS
    budget_percent: int = 100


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
    over_budget: tuple[Fault, ...] = ()
    """The objects that exceed a budget, each with its ``kind``."""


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
    """Returns the listener and backend certificate Secrets that are permitted, and within the budget."""
    grants, refusals = Grants(objects.get(kinds.GRANTS, ())), _over_secret_budget(objects)
    return {
        key
        for _, owner, item in _listener_owners(objects)
        if owner not in refusals
        for key in _secret_keys(owner, item)
        if grants.allows_reference(owner.kind, owner.key.namespace, "Secret", key)
    }


def _over_secret_budget(objects: Mapping[GroupVersionResource, list[Object]]) -> dict[Owner, str]:
    demands = (
        budget.Demand(owner, owner.key.namespace, 0, dict.fromkeys(_secret_keys(owner, item), 1))
        for _, owner, item in _listener_owners(objects)
    )
    return budget.over_budget(demands, budget.secret_budget())


def _secret_keys(owner: Owner, item: Object) -> Iterable[ObjectKey]:
    return (key for ref in _certificate_references(item) if (key := secret_key(owner, ref)))


def _certificate_references(item: Object) -> Iterable[Object]:
    for listener in item["spec"].get("listeners") or ():
        yield from (listener.get("tls") or {}).get("certificateRefs") or ()
    if backend_cert_ref := _backend_certificate_ref(item):
        yield backend_cert_ref


def _backend_certificate_ref(gateway: Object) -> Object | None:
    """Returns the reference to the client certificate that the Gateway presents to backends."""
    return ((gateway["spec"].get("tls") or {}).get("backend") or {}).get("clientCertificateRef")


def _listener_owners(
    objects: Mapping[GroupVersionResource, list[Object]],
) -> Iterable[tuple[ObjectKey, Owner, Object]]:
    """Yields our Gateways, and the ListenerSets of those that allow any, each after its Gateway's key."""
    sets_by_gateway = listener_sets.group_by_gateway(objects.get(kinds.LISTENER_SETS, ()))
    for gateway in managed_gateways(objects):
        yield key_of(gateway), Owner("Gateway", key_of(gateway)), gateway
        if listener_sets.allowed_listener_namespaces(gateway)["from"] != "None":
            for listener_set in sets_by_gateway.get(key_of(gateway), ()):
                yield key_of(gateway), listener_sets.owner_of(listener_set), listener_set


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
            backends=ServiceBackends(cluster.slices_of),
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
        self._route_matches: dict[tuple[int, str], dict[str, list[route_rules.Match]]] = {}
        """Matches by port and listener hostname, and then by route hostname."""
        self._owned_hosts: dict[int, dict[str, set[str]]] = {}
        """With exclusive hosts, the routes' hostnames by port and by the namespace of their listener."""
        self._fallback_matches: dict[tuple[int, str, str], dict[str, list[route_rules.Match]]] = {}
        """With exclusive hosts, those of wildcards and ``ANY`` by port, both hostnames, and namespace."""
        self._challenges: dict[tuple[int, str], list[Challenge]] = {}
        """By port and listener hostname."""
        self._route_states_by_choice: dict[tuple[str, Choice], list[States]] = {}
        self._over_budget: list[Fault] = []

    def plan(self) -> Outcome:
        gateways = managed_gateways(self._cluster.objects)
        served_kinds = frozenset(route.kind for route in kinds.ROUTES if route in self._cluster.objects)
        ports = listeners.Ports(
            self._cluster.port_of, self._cluster.ingress_ports, self._cluster.reserved_ports
        )
        over_budget = route_budget.refused_listener_owners(
            _listener_owners(self._cluster.objects),
            self._cluster.secrets,
            shares_ports=self._cluster.port_of is None,
            percent=self._cluster.budget_percent,
        )
        over_budget |= _over_secret_budget(self._cluster.objects)
        self._over_budget += (
            Fault({**item, "kind": owner.kind}, "Refused", f"not served: {over_budget[owner]}")
            for _, owner, item in _listener_owners(self._cluster.objects)
            if owner in over_budget
        )
        reader = listeners.Reader(
            self._reference_resolver,
            self._client_cert_validations,
            served_kinds,
            ports,
            self._pems_by_secret,
            over_budget,
            self._cluster.refused_hosts,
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
        verdicts = self._attach_routes(by_owner, labels)
        ca_bundles = self._backend_tls_policies.ca_bundles | self._client_cert_validations.ca_bundles
        listeners_by_port: dict[int, list[Listener]] = {}
        for entry in (entry for group in by_owner.values() for entry in group if entry.is_programmed):
            listeners_by_port.setdefault(entry.port, []).append(entry)
        frontends = tuple(self._build_frontend(group) for _, group in sorted(listeners_by_port.items()))
        for host, choice, message in route_cost.warnings(frontends):
            for states in self._route_states_by_choice.pop((host, choice), ()):
                states["Accepted"] = ConditionState(True, "Accepted", message)
        return Outcome(
            Plan(
                backends=tuple(self._backends.values()),
                certificates=tuple(
                    Certificate(certificate_name(key), (), pem)
                    for key, pem in sorted(self._pems_by_secret.items())
                ),
                frontends=frontends,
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
            tuple(self._over_budget),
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

    def _attach_routes(
        self, by_owner: Mapping[Owner, Sequence[Listener]], labels: Mapping[str, Mapping[str, str]]
    ) -> list[RouteVerdict]:
        """Attaches the routes that fit into the budget. The others fail closed."""
        decisions: dict[tuple[Owner, str, str], bool] = {}
        refused = self._cluster.refused_hosts
        routes: list[
            tuple[Object, list[route_attachment.Parent], dict[_Variant, route_rules.CompiledRoute]]
        ] = []
        attachment_counts, unattached = Counter[str](), set[int]()
        for resource in kinds.ROUTES:
            for item in sorted(self._cluster.objects.get(resource, ()), key=sort_key):
                route, namespace = {**item, "kind": resource.kind}, namespace_of(item)
                if is_over := attachment_counts[namespace] >= limits.ROUTE_ATTACHMENTS:
                    parents = route_attachment.unattached_parents(route, by_owner)
                else:
                    parents = route_attachment.resolve_parent_refs(
                        route, by_owner, labels, decisions, refused
                    )
                attachment_counts[namespace] += sum(
                    len(names) for parent in parents for _, names in parent.listeners
                )
                if parents:
                    if is_over:
                        unattached.add(len(routes))
                    routes.append((route, parents, self._rule_variants(route, parents)))
        demands = [
            route_budget.RouteDemand(
                namespace_of(route),
                [
                    route_budget.Attachment(listener, names, variants[self._variant(route, listener)])
                    for parent in parents
                    for listener, names in parent.listeners
                ],
                functools.partial(_closed_rules, route),
                index in unattached,
            )
            for index, (route, parents, variants) in enumerate(routes)
        ]
        refusals, left_out = route_budget.admit_routes(demands, self._cluster.budget_percent)
        verdicts = []
        for index, (route, parents, variants) in enumerate(routes):
            if index in refusals:
                self._over_budget.append(Fault(route, "Refused", f"not served: {refusals[index]}"))
                rules = route_rules.CompiledRoute() if index in left_out else _closed_rules(route)
                problem = Problem("UnsupportedValue", f"the route is not served: {refusals[index]}")
                variants.update(
                    dict.fromkeys(variants, msgspec.structs.replace(rules, count=1, refused=[problem]))
                )
            verdicts.append(RouteVerdict(route, tuple(self._attach_route(route, parents, variants))))
        return verdicts

    def _variant(self, route: Object, listener: Listener | None) -> _Variant:
        by_policy = route["kind"] not in _OPAQUE
        if listener is None:
            return by_policy, ""
        # Traffic that a listener decrypts may be re-encrypted for the backend.
        certificate = self._backend_client_certificates.get(listener.gateway, "")
        return by_policy or listener.protocol == "terminate", certificate

    def _rule_variants(
        self, route: Object, parents: list[route_attachment.Parent]
    ) -> dict[_Variant, route_rules.CompiledRoute]:
        attached = (None, *(listener for parent in parents for listener, _ in parent.listeners))
        return {
            variant: self._build_rules(route, by_policy=variant[0], certificate=variant[1])
            for variant in dict.fromkeys(self._variant(route, listener) for listener in attached)
        }

    def _attach_route(
        self,
        route: Object,
        parents: list[route_attachment.Parent],
        variants: Mapping[_Variant, route_rules.CompiledRoute],
    ) -> Iterable[tuple[Object, States]]:
        rules = variants[self._variant(route, None)]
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
                variant_rules = variants[self._variant(route, listener)]
                if states["Accepted"].is_true:
                    self._backend_tls_policies.record_gateway_backends(
                        listener.gateway, variant_rules.services
                    )
                self._backends |= variant_rules.backends
                self._traffic_splits |= variant_rules.splits
                if acme_challenges.is_challenge_route(route):
                    self._challenges.setdefault((listener.port, listener.host), []).extend(
                        Challenge(host, match.path, match.choice.target)
                        for host in names
                        for match in variant_rules.matches
                    )
                    continue
                if self._cluster.has_exclusive_hosts:
                    by_namespace = self._owned_hosts.setdefault(listener.port, {})
                    by_namespace.setdefault(listener.owner.key.namespace, set()).update(set(names) - {ANY})
                for host in names if variant_rules.matches or states["Accepted"].is_true else ():
                    by_host = self._route_matches.setdefault((listener.port, listener.host), {})
                    by_host.setdefault(host, []).extend(variant_rules.matches)
                    if self._cluster.has_exclusive_hosts and host.startswith(ANY):
                        parts = self._fallback_matches.setdefault((listener.port, listener.host, host), {})
                        parts.setdefault(namespace_of(route), []).extend(variant_rules.matches)
                    for match in variant_rules.matches:
                        if match.choice.conditions and states["Accepted"].is_true:
                            self._route_states_by_choice.setdefault((host, match.choice), []).append(states)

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
            return msgspec.structs.replace(_closed_rules(route), count=1, refused=[problem])

    def _build_frontend(self, port_listeners: list[Listener]) -> Frontend:
        """Builds the frontend for all listeners that share a port."""
        port, protocol = port_listeners[0].port, port_listeners[0].protocol
        by_listener = {
            entry.host: self._route_matches.get((port, entry.host), {}) for entry in port_listeners
        }
        is_stream = protocol in _STREAMS
        vhosts = virtual_hosts.build_virtual_hosts(by_listener, is_stream=is_stream)
        fallback_matches = {
            vhost.host: self._fallback_matches.get(
                (port, hosts.most_specific_pattern(by_listener, vhost.host), vhost.host), {}
            )
            for vhost in vhosts
            if vhost.host.startswith(ANY)
        }
        return Frontend(
            port=port,
            public=port_listeners[0].public,
            protocol=protocol,
            places=tuple(virtual_hosts.with_namespace_parts(vhosts, fallback_matches, is_stream=is_stream)),
            certificates=tuple(
                server_names.listener_certificates(
                    port_listeners, self._pems_by_secret, self._owned_hosts.get(port)
                )
            ),
            clients=port_listeners[0].clients,
            address="" if self._cluster.port_of is None else "/".join(port_listeners[0].gateway),
            certificate_users=tuple(
                (certificate_name(key), entry.owner.key.namespace)
                for entry in port_listeners
                for key in entry.certificates
            ),
            challenges=tuple(
                challenge
                for listener_host in by_listener
                for challenge in self._challenges.get((port, listener_host), ())
                if hosts.most_specific_pattern(by_listener, challenge.host) == listener_host
            ),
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


def _closed_rules(route: Object) -> route_rules.CompiledRoute:
    with contextlib.suppress(Exception):  # Not even its matches may be readable.
        return route_rules.compile_rejected_route(route, sort_key(route))
    return route_rules.CompiledRoute()
