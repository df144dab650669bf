"""Validates the listeners of Gateways and ListenerSets and computes their conditions.

Source: sigs.k8s.io/gateway-api, apis/v1/gateway_types.go and listenerset_types.go.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Literal

import msgspec

from control_plane.api import selectors
from control_plane.api.meta import Object, ObjectKey, key_of
from control_plane.lib.gateway.client_certificates import PortValidation, Validations
from control_plane.lib.gateway.conditions_and_precedence import ConditionState, States
from control_plane.lib.gateway.host_ownership import HostUse, refusal_message
from control_plane.lib.gateway.ingress_classes import DEFAULT_RESERVED_PORTS, STANDARD_PORTS
from control_plane.lib.gateway.kinds import GROUP
from control_plane.lib.gateway.model import ANY, ClientValidation
from control_plane.lib.gateway.references import Owner, Problem, References

type Protocol = Literal["http", "https", "passthrough", "terminate", "tcp"]
_PROTOCOLS: dict[tuple[str, str], tuple[Protocol, tuple[str, ...]]] = {
    ("HTTP", ""): ("http", ("HTTPRoute", "GRPCRoute")),
    ("HTTPS", "Terminate"): ("https", ("HTTPRoute", "GRPCRoute")),
    ("TLS", "Passthrough"): ("passthrough", ("TLSRoute",)),
    ("TLS", "Terminate"): ("terminate", ("TLSRoute",)),
    ("TCP", ""): ("tcp", ("TCPRoute",)),
}
_RESERVED_HOST_PORTS = {22, 111, *range(2379, 2382), 6443, *range(10248, 10270)}
"""The ports of node services. Binding one would break either that service or HAProxy."""


class Listener(msgspec.Struct, frozen=True, kw_only=True):
    """A validated listener. ``port`` is HAProxy's (0 until assigned); ``kinds`` are its route kinds."""

    gateway: ObjectKey
    owner: Owner
    spec: Object
    name: str
    public: int
    port: int
    protocol: Protocol
    host: str
    kinds: tuple[str, ...]
    certificates: tuple[ObjectKey, ...]
    clients: ClientValidation | None
    states: States

    @property
    def is_accepted(self) -> bool:
        return self.states["Accepted"].is_true

    @property
    def is_programmed(self) -> bool:
        return self.states["Programmed"].is_true

    @property
    def is_valid(self) -> bool:
        """Whether the listener can serve as soon as it has an address."""
        return self.is_programmed or self.states["Programmed"].reason == "Pending"

    def allows_route_namespace(self, namespace: str, labels: Mapping[str, str]) -> bool:
        """Whether routes of a namespace may be attached."""
        return allows_routes(self.spec, self.owner.key.namespace, namespace, labels)


def allows_routes(spec: Object, owner_namespace: str, namespace: str, labels: Mapping[str, str]) -> bool:
    """Whether a listener of the namespace ``owner_namespace`` admits the routes of ``namespace``."""
    allowed_namespaces = (spec.get("allowedRoutes") or {}).get("namespaces") or {}
    return is_namespace_allowed({"from": "Same", **allowed_namespaces}, owner_namespace, namespace, labels)


def is_namespace_allowed(
    allowed: Object, owner_namespace: str, namespace: str, labels: Mapping[str, str]
) -> bool:
    """Whether the rule ``allowed`` of an object in the namespace ``owner_namespace`` admits ``namespace``."""
    match allowed["from"]:
        case "All":
            return True
        case "Selector":
            try:
                return selectors.from_label_selector(allowed.get("selector")).matches(labels)
            except selectors.SelectorError:  # The CRD does not validate selectors.
                return False
    return allowed["from"] == "Same" and namespace == owner_namespace


class Ports:
    """Assigns the HAProxy port for each Gateway port.

    ``dedicated_port`` provides it if each Gateway has its own address. Otherwise all Gateways share the node
    addresses, ports 80 and 443 also serve Ingresses, and the oldest Gateway sets a port's protocol.
    HAProxy serves those two on ``ingress_ports``. The nodes need ``node_ports`` for other purposes.
    """

    def __init__(
        self,
        dedicated_port: Callable[[ObjectKey, int], int] | None,
        ingress_ports: tuple[int, int] = STANDARD_PORTS,
        node_ports: Sequence[range] = DEFAULT_RESERVED_PORTS,
    ) -> None:
        self._node_ports = node_ports
        self._get_dedicated_port = dedicated_port
        self._moved_ports = dict(zip(STANDARD_PORTS, ingress_ports, strict=True))
        self._reserved_ports: dict[int, tuple[Protocol, ClientValidation | None]] = {
            ingress_ports[0]: ("http", None),
            ingress_ports[1]: ("https", None),
        }

    def assign_port(
        self, gateway: ObjectKey, port: int, protocol: Protocol, clients: ClientValidation | None
    ) -> int:
        """Returns HAProxy's port, or 0 if it is not known yet.

        Raises: Problem.
        """
        if self._get_dedicated_port is not None:
            return self._get_dedicated_port(gateway, port)
        is_needed = port in _RESERVED_HOST_PORTS or any(port in ports for ports in self._node_ports)
        # Listeners of these two bind nothing new, because they share the ports of Ingresses.
        if is_needed and port not in STANDARD_PORTS:
            raise Problem("PortUnavailable", f"port {port} is reserved for the nodes' own services")
        for standard_port, moved_port in self._moved_ports.items():
            if port == moved_port != standard_port:
                raise Problem("PortUnavailable", f"port {port} serves the listeners of port {standard_port}")
        port = self._moved_ports.get(port, port)
        reserved_protocol, reserved_clients = self._reserved_ports.get(port, (protocol, clients))
        if reserved_protocol != protocol or (port in self._reserved_ports and protocol == "tcp"):
            raise Problem(
                "PortUnavailable", f"port {port} already serves {reserved_protocol} on the nodes' addresses"
            )
        if reserved_clients != clients:
            message = f"port {port} on the nodes' addresses is shared, and other listeners there request "
            raise Problem(
                "PortUnavailable",
                message + ("different client certificates" if reserved_clients else "no client certificates"),
            )
        return port

    def reserve_ports(self, listeners: Iterable[Listener]) -> None:
        """Reserves the listeners' ports against newer Gateways."""
        if self._get_dedicated_port is None:
            self._reserved_ports |= {
                listener.port: (listener.protocol, listener.clients)
                for listener in listeners
                if listener.is_programmed
            }


class Reader:
    """Parses listeners. ``kinds`` are the served route kinds; ``pems`` collects the certificates in use."""

    def __init__(
        self,
        references: References,
        validations: Validations,
        kinds: frozenset[str],
        ports: Ports,
        pems: dict[ObjectKey, bytes],
        over_budget: Mapping[Owner, str] | None = None,
        refused_hosts: Collection[HostUse] = frozenset(),
    ) -> None:
        self._refused_hosts = refused_hosts
        self._over_budget = over_budget or {}
        self._reference_resolver = references
        self._client_validations = validations
        self._served_route_kinds = kinds
        self._port_allocator = ports
        self._pem_by_secret = pems

    def read(
        self, gateway: Object, owner: Owner, specs: Iterable[Object], preceding: Iterable[Listener] = ()
    ) -> list[Listener]:
        """Returns ``owner``'s listeners in order. The Gateway's ``preceding`` listeners win conflicts."""
        specs = [dict(spec) for spec in specs]
        protocols = [_PROTOCOLS.get((spec["protocol"], _tls_mode(spec))) for spec in specs]
        occupied_bindings = [
            (listener.public, listener.protocol, listener.host)
            for listener in preceding
            if listener.is_accepted
        ]
        counts = Counter(
            (spec["port"], protocol_info[0], listener_hostname(spec))
            for spec, protocol_info in zip(specs, protocols, strict=True)
            if protocol_info
        )
        protocols_by_port: dict[int, set[Protocol]] = {}
        for port, protocol, _ in counts:
            protocols_by_port.setdefault(port, set()).add(protocol)
        protocols_by_port |= {port: {protocol} for port, protocol, _ in occupied_bindings}
        counts.update(occupied_bindings)
        result = []
        for spec, protocol_info in zip(specs, protocols, strict=True):
            problem = None
            if owner in self._over_budget:
                problem = Problem("PortUnavailable", self._over_budget[owner])
            elif protocol_info is None:
                problem = Problem("UnsupportedProtocol", f"protocol {spec['protocol']} is not supported")
            elif HostUse(owner.key.namespace, listener_hostname(spec), owner, True) in self._refused_hosts:
                problem = Problem("HostnameConflict", refusal_message([listener_hostname(spec)]))
            elif (port_protocols := protocols_by_port[spec["port"]]) != {protocol_info[0]}:
                protocol_names = " and ".join(sorted({*port_protocols, protocol_info[0]}))
                problem = Problem("ProtocolConflict", f"port {spec['port']} cannot serve {protocol_names}")
            elif counts[spec["port"], protocol_info[0], listener_hostname(spec)] > 1:
                message = f"two listeners have port {spec['port']} and this hostname"
                problem = Problem("HostnameConflict", message)
            else:
                problem = _unsupported_setting_error(gateway, spec, protocol_info[0])
            result.append(self._build_listener(gateway, owner, spec, protocol_info, problem))
        return result

    def _build_listener(
        self,
        gateway: Object,
        owner: Owner,
        spec: Object,
        protocol_info: tuple[Protocol, tuple[str, ...]] | None,
        problem: Problem | None,
    ) -> Listener:
        protocol, supported_kinds = protocol_info or ("tcp", ())
        kinds, refs_problem = _supported_route_kinds(
            spec, [kind for kind in supported_kinds if kind in self._served_route_kinds]
        )
        is_secure = protocol in ("https", "terminate") and owner not in self._over_budget
        validation = (
            self._client_validations.validation_for_port(gateway, spec["port"])
            if is_secure
            else PortValidation()
        )
        problem, refs_problem = problem or validation.refused, refs_problem or validation.unresolved
        port = 0
        if problem is None:
            try:
                port = self._port_allocator.assign_port(
                    key_of(gateway), spec["port"], protocol, validation.clients
                )
            except Problem as error:
                problem = error
        certificates: list[ObjectKey] = []
        if is_secure:
            refs = (spec.get("tls") or {}).get("certificateRefs") or ()
            if not refs:
                refs_problem = refs_problem or Problem(
                    "InvalidCertificateRef", "the listener names no certificate"
                )
            for ref in refs:
                try:
                    key, pem = self._reference_resolver.resolve_certificate_ref(owner, ref)
                except Problem as error:
                    refs_problem = refs_problem or error
                    continue
                self._pem_by_secret[key] = pem
                certificates.append(key)
        is_complete = bool(kinds) and (bool(certificates) or not is_secure)
        return Listener(
            gateway=key_of(gateway),
            owner=owner,
            spec=spec,
            name=spec["name"],
            public=spec["port"],
            port=port,
            protocol=protocol,
            host=listener_hostname(spec),
            kinds=() if problem else tuple(kinds),
            certificates=tuple(certificates),
            clients=validation.clients,
            states=_listener_conditions(problem, refs_problem, is_whole=is_complete, port=port),
        )


def listener_hostname(spec: Object) -> str:
    return str(spec.get("hostname") or ANY).lower()


def _tls_mode(spec: Object) -> str:
    if spec["protocol"] == "HTTPS":
        return "Terminate"
    return str((spec.get("tls") or {}).get("mode", "Terminate")) if spec["protocol"] == "TLS" else ""


def gateway_rejection_error(gateway: Object) -> Problem | None:
    """Returns why the whole Gateway is rejected, or None."""
    spec = gateway["spec"]
    if (spec.get("infrastructure") or {}).get("parametersRef"):
        return Problem("InvalidParameters", "infrastructure.parametersRef is not supported")
    if unsupported_types := {address.get("type", "IPAddress") for address in spec.get("addresses") or ()} - {
        "IPAddress"
    }:
        return Problem(
            "UnsupportedAddress",
            f"addresses of type {', '.join(sorted(unsupported_types))} are not supported",
        )
    return None


def _unsupported_setting_error(gateway: Object, spec: Object, protocol: Protocol) -> Problem | None:
    """Reports an unsupported setting that would be unsafe to ignore."""
    if problem := gateway_rejection_error(gateway):
        return Problem("UnsupportedValue", problem.message)
    if protocol in ("https", "terminate") and (spec.get("tls") or {}).get("options"):
        return Problem("UnsupportedValue", "tls.options are not supported")
    return None


def _listener_conditions(
    problem: Problem | None, refs_problem: Problem | None, *, is_whole: bool, port: int
) -> States:
    conflict = problem if problem and problem.reason.endswith("Conflict") else None
    if problem:
        programmed_condition = ConditionState(
            False, conflict.reason if conflict else "Invalid", problem.message
        )
    elif not is_whole:
        programmed_condition = ConditionState(
            False, "Invalid", refs_problem.message if refs_problem else "the listener accepts no routes"
        )
    elif not port:
        programmed_condition = ConditionState(False, "Pending", "the Gateway has no address yet")
    else:
        programmed_condition = ConditionState(True, "Programmed")
    return {
        "Accepted": ConditionState(False, problem.reason, problem.message)
        if problem
        else ConditionState(True, "Accepted"),
        "Conflicted": ConditionState(True, conflict.reason, conflict.message)
        if conflict
        else ConditionState(False, "NoConflicts"),
        "ResolvedRefs": ConditionState(False, refs_problem.reason, refs_problem.message)
        if refs_problem
        else ConditionState(True, "ResolvedRefs"),
        "Programmed": programmed_condition,
    }


def _supported_route_kinds(spec: Object, supported_kinds: list[str]) -> tuple[list[str], Problem | None]:
    """Returns the supported kinds in ``allowedRoutes``, and an error for any others."""
    requested_kinds = (spec.get("allowedRoutes") or {}).get("kinds") or ()
    if not requested_kinds:
        return supported_kinds, None
    kind_names = [entry["kind"] if entry.get("group", GROUP) == GROUP else "" for entry in requested_kinds]
    invalid_kinds = [
        entry["kind"]
        for entry, kind in zip(requested_kinds, kind_names, strict=True)
        if kind not in supported_kinds
    ]
    problem = (
        Problem("InvalidRouteKinds", f"the listener does not support {', '.join(invalid_kinds)}")
        if invalid_kinds
        else None
    )
    return [kind for kind in dict.fromkeys(kind_names) if kind in supported_kinds], problem
