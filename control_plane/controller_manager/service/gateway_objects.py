"""Builds the statuses of Gateway API objects, and the Services that give Gateways addresses.

Source: sigs.k8s.io/gateway-api, apis/v1 (conditions and their reasons); GEP-1762 (names and labels).
"""

import ipaddress
from collections.abc import Iterable
from datetime import datetime
from typing import Final

from control_plane.api import v1
from control_plane.api.meta import (
    GroupVersionKind,
    Object,
    annotations_of,
    key_of,
    labels_of,
    name_of,
    new_controller_reference,
    set_condition,
)
from control_plane.controller_manager.service import gateway_nodes
from control_plane.lib.gateway import gateway_api, kinds
from control_plane.lib.gateway.backend_tls import PolicyVerdict
from control_plane.lib.gateway.conditions_and_precedence import ConditionState, States
from control_plane.lib.gateway.listeners import Listener

FEATURES: Final = (
    "BackendTLSPolicy",
    "GRPCRoute",
    "GRPCRouteNamedRouteRule",
    "Gateway",
    "GatewayAddressEmpty",
    "GatewayBackendClientCertificate",
    "GatewayFrontendClientCertificateValidation",
    "GatewayFrontendClientCertificateValidationInsecureFallback",
    "GatewayHTTPListenerIsolation",
    "GatewayInfrastructure",
    "GatewayPort8080",
    "HTTPRoute",
    "HTTPRoute303RedirectStatusCode",
    "HTTPRoute307RedirectStatusCode",
    "HTTPRoute308RedirectStatusCode",
    "HTTPRouteBackendProtocolH2C",
    "HTTPRouteBackendProtocolWebSocket",
    "HTTPRouteBackendRequestHeaderModification",
    "HTTPRouteBackendTimeout",
    "HTTPRouteCORS",
    "HTTPRouteDestinationPortMatching",
    "HTTPRouteHostRewrite",
    "HTTPRouteMethodMatching",
    "HTTPRouteNamedRouteRule",
    "HTTPRouteParentRefPort",
    "HTTPRoutePathRedirect",
    "HTTPRoutePathRewrite",
    "HTTPRoutePortRedirect",
    "HTTPRouteQueryParamMatching",
    "HTTPRouteRequestMirror",
    "HTTPRouteRequestMultipleMirrors",
    "HTTPRouteRequestPercentageMirror",
    "HTTPRouteRequestTimeout",
    "HTTPRouteResponseHeaderModification",
    "HTTPRouteSchemeRedirect",
    "ListenerSet",
    "ReferenceGrant",
    "TCPRoute",
    "TLSRoute",
    "TLSRouteModeTerminate",
)
"""The supported features, as the Gateway API conformance suite names them."""
_TRANSIENT_CONDITIONS = ("InsecureFrontendValidationMode",)
"""Gateway conditions that are present only while they are true."""
_MAX_ANCESTORS = 16
"""The maximum number of ancestors in a policy's status."""
_IPS = "kubeforge.io/load-balancer-ips"
_COPIED_LABELS = "kubeforge.io/gateway-labels"
_COPIED_ANNOTATIONS = "kubeforge.io/gateway-annotations"
"""These two Service annotations list the keys that came from the Gateway, so that they can be removed."""
_API = GroupVersionKind(kinds.GROUP, "v1", "Gateway")


def _merge_conditions(old: Iterable[Object], states: States, generation: int, now: datetime) -> list[Object]:
    """Sets the given conditions and preserves all others."""
    merged_conditions = list(old)
    for condition_type, state in states.items():
        condition = {
            "type": condition_type,
            "status": str(state.is_true),
            "reason": state.reason,
            "message": state.message,
            "observedGeneration": generation,
        }
        merged_conditions = set_condition(merged_conditions, condition, now)
    return merged_conditions


def gateway_class_status(item: Object, now: datetime) -> Object:
    old_status, generation = item.get("status") or {}, item["metadata"].get("generation", 1)
    if item["spec"].get("parametersRef"):
        state = ConditionState(False, "InvalidParameters", "parametersRef is not supported")
    else:
        state = ConditionState(True, "Accepted")
    return {
        **old_status,
        "conditions": _merge_conditions(
            old_status.get("conditions") or (), {"Accepted": state}, generation, now
        ),
        "supportedFeatures": [{"name": name} for name in FEATURES],
    }


def gateway_status(verdict: gateway_api.GatewayVerdict, addresses: list[Object], now: datetime) -> Object:
    """Builds a Gateway's status. ``addresses`` must be in the format of ``status.addresses``."""
    gateway, states = verdict.gateway, dict(verdict.states)
    old_status, generation = gateway.get("status") or {}, gateway["metadata"].get("generation", 1)
    requested_ips = requested_addresses(gateway)
    missing_ips = requested_ips - {_canonical_address(address["value"]) for address in addresses}
    if states["Accepted"].is_true and missing_ips:
        message = f"these addresses cannot be assigned: {', '.join(sorted(missing_ips))}"
        states["Programmed"] = ConditionState(False, "AddressNotUsable", message)
    elif states["Accepted"].is_true and not addresses:
        states["Programmed"] = ConditionState(False, "AddressNotAssigned", "it has no address yet")
    old_conditions = [
        condition
        for condition in old_status.get("conditions") or ()
        if condition["type"] not in _TRANSIENT_CONDITIONS or condition["type"] in states
    ]
    attached_count = sum(set_verdict.states["Accepted"].is_true for set_verdict in verdict.sets)
    # Older Gateway API CRDs do not have this field.
    set_count = (
        {"attachedListenerSets": attached_count}
        if attached_count or "attachedListenerSets" in old_status
        else {}
    )
    return {
        **old_status,
        **set_count,
        "addresses": addresses if states["Accepted"].is_true else [],
        "conditions": _merge_conditions(old_conditions, states, generation, now),
        "listeners": _listener_statuses(old_status, verdict.listeners, generation, now),
    }


def listener_set_status(
    verdict: gateway_api.ListenerSetVerdict, addresses: list[Object], now: datetime
) -> Object:
    """Builds a ListenerSet's status. ``addresses`` are those of its Gateway."""
    item, states = verdict.listener_set, dict(verdict.states)
    old_status, generation = item.get("status") or {}, item["metadata"].get("generation", 1)
    if states["Programmed"].is_true and not addresses:
        states["Programmed"] = ConditionState(False, "ParentNotProgrammed", "the Gateway has no address yet")
    return {
        **old_status,
        "conditions": _merge_conditions(old_status.get("conditions") or (), states, generation, now),
        "listeners": _listener_statuses(old_status, verdict.listeners, generation, now),
    }


def _listener_statuses(
    old: Object, listener_counts: Iterable[tuple[Listener, int]], generation: int, now: datetime
) -> list[Object]:
    old_conditions = {
        listener["name"]: listener.get("conditions") or () for listener in old.get("listeners") or ()
    }
    return [
        {
            "name": listener.name,
            "attachedRoutes": count,
            "supportedKinds": [{"group": kinds.GROUP, "kind": kind} for kind in listener.kinds],
            "conditions": _merge_conditions(
                old_conditions.get(listener.name, ()), listener.states, generation, now
            ),
        }
        for listener, count in listener_counts
    ]


def route_status(route: Object, parents: Iterable[tuple[Object, States]], now: datetime) -> Object:
    """Builds a route's status, preserving the entries of other controllers."""
    old_status, generation = route.get("status") or {}, route["metadata"].get("generation", 1)
    managed_parents = [
        entry
        for entry in old_status.get("parents") or ()
        if entry["controllerName"] == gateway_api.CONTROLLER
    ]
    foreign_parents = [
        entry
        for entry in old_status.get("parents") or ()
        if entry["controllerName"] != gateway_api.CONTROLLER
    ]
    updated_parents = []
    for reference, states in parents:
        old_conditions = next(
            (entry["conditions"] for entry in managed_parents if entry["parentRef"] == reference), ()
        )
        retained_conditions = [condition for condition in old_conditions if condition["type"] in states]
        updated_parents.append(
            {
                "parentRef": reference,
                "controllerName": gateway_api.CONTROLLER,
                "conditions": _merge_conditions(retained_conditions, states, generation, now),
            }
        )
    return {**old_status, "parents": [*foreign_parents, *updated_parents]}


def policy_status(verdict: PolicyVerdict, now: datetime) -> Object:
    """Builds a BackendTLSPolicy's status for each Gateway, preserving other controllers' entries."""
    policy = verdict.policy
    old_status, generation = policy.get("status") or {}, policy["metadata"].get("generation", 1)
    managed_ancestors = [
        entry
        for entry in old_status.get("ancestors") or ()
        if entry["controllerName"] == gateway_api.CONTROLLER
    ]
    foreign_ancestors = [
        entry
        for entry in old_status.get("ancestors") or ()
        if entry["controllerName"] != gateway_api.CONTROLLER
    ]
    updated_ancestors = []
    for gateway, states in verdict.gateways:
        reference = {"group": kinds.GROUP, "kind": "Gateway", "namespace": gateway[0], "name": gateway[1]}
        old_conditions = next(
            (entry["conditions"] for entry in managed_ancestors if entry["ancestorRef"] == reference), ()
        )
        updated_ancestors.append(
            {
                "ancestorRef": reference,
                "controllerName": gateway_api.CONTROLLER,
                "conditions": _merge_conditions(old_conditions, states, generation, now),
            }
        )
    return {**old_status, "ancestors": [*foreign_ancestors, *updated_ancestors][:_MAX_ANCESTORS]}


def requested_addresses(gateway: Object) -> set[str]:
    """Returns the requested addresses in canonical form, because IPv6 has several spellings."""
    return {
        _canonical_address(address["value"])
        for address in gateway["spec"].get("addresses") or ()
        if address.get("value")
    }


def _canonical_address(address: str) -> str:
    try:
        return str(ipaddress.ip_address(address))
    except ValueError:
        return address


def build_gateway_class() -> Object:
    return {
        "apiVersion": kinds.CLASSES.api_version,
        "kind": "GatewayClass",
        "metadata": {"name": gateway_api.CLASS, "labels": gateway_api.LABELS},
        "spec": {"controllerName": gateway_api.CONTROLLER},
    }


def build_service(
    gateway: Object, listeners: Iterable[Listener], existing: v1.Service | None, families: v1.ServiceSpec
) -> v1.Service | None:
    """Builds a Gateway's Service, or returns None if it has no accepted listener.

    Existing node ports are preserved. ``families`` holds the spec fields for IP families.
    """
    ports = sorted({listener.public for listener in listeners if listener.is_accepted})
    if not ports:
        return None
    key = gateway_api.gateway_service_key(key_of(gateway))
    infrastructure = gateway["spec"].get("infrastructure") or {}
    requested_ips = sorted(requested_addresses(gateway))
    labels = infrastructure.get("labels") or {}
    annotations = {
        **(infrastructure.get("annotations") or {}),
        **({_IPS: ",".join(requested_ips)} if requested_ips else {}),
    }
    copied_keys = {_COPIED_LABELS: sorted(labels), _COPIED_ANNOTATIONS: sorted(annotations)}
    node_ports = {
        port["port"]: port.get("nodePort") for port in ((existing or {}).get("spec") or {}).get("ports") or ()
    }
    return {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {
            "name": key.name,
            "namespace": key.namespace,
            "labels": {
                **labels,
                **gateway_api.LABELS,
                gateway_api.GATEWAY_NAME: gateway_api.gateway_label_value(name_of(gateway)),
            },
            "annotations": annotations | {name: ",".join(keys) for name, keys in copied_keys.items() if keys},
            "ownerReferences": [new_controller_reference(gateway, _API)],
        },
        "spec": {
            "type": "LoadBalancer",
            "externalTrafficPolicy": "Local",
            **families,
            "ports": [_service_port(port, node_ports.get(port)) for port in ports],
        },
    }


def _service_port(port: int, node_port: int | None) -> v1.ServicePort:
    entry: v1.ServicePort = {"name": f"port-{port}", "protocol": "TCP", "port": port}
    if node_port:
        entry["nodePort"] = node_port
    return entry


def is_service_up_to_date(existing: v1.Service, desired: v1.Service) -> bool:
    """Returns whether a Service already has the desired metadata, ports, type and IP families."""
    ports = [(port["name"], port["port"]) for port in existing["spec"].get("ports") or ()]
    merged_service = apply_desired_service(existing, desired)
    return (
        labels_of(merged_service) == labels_of(existing)
        and annotations_of(merged_service) == annotations_of(existing)
        and ports == [(port["name"], port["port"]) for port in desired["spec"]["ports"]]
        and existing["spec"].get("type") == "LoadBalancer"
        and gateway_nodes.satisfies_ip_family_policy(existing, desired["spec"])
    )


def apply_desired_service(existing: v1.Service, desired: v1.Service) -> v1.Service:
    """Applies the desired state to a Service, preserving other labels, annotations and fields."""
    meta = existing["metadata"].copy()
    labels, annotations = dict(labels_of(existing)), dict(annotations_of(existing))
    for name, values in ((_COPIED_LABELS, labels), (_COPIED_ANNOTATIONS, annotations)):
        for key in annotations.pop(name, "").split(","):
            values.pop(key, None)
    meta["labels"] = {**labels, **labels_of(desired)}
    meta["annotations"] = {**annotations, **annotations_of(desired)}
    return {**existing, "metadata": meta, "spec": {**existing["spec"], **desired["spec"]}}


def service_owner_reference(service: v1.Service) -> v1.OwnerReference:
    """Returns the owner reference that deletes an EndpointSlice together with its Service."""
    return new_controller_reference(service, GroupVersionKind("", "v1", "Service"))


def gateway_status_addresses(balancer: Iterable[v1.LoadBalancerIngress]) -> list[Object]:
    """Converts a Service's load balancer addresses to Gateway status addresses."""
    result = []
    for address in balancer:
        if address.get("ip"):
            result.append({"type": "IPAddress", "value": address["ip"]})
        elif address.get("hostname"):
            result.append({"type": "Hostname", "value": address["hostname"]})
    return result[:16]
