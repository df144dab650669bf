"""Table printers for Services, endpoints, Ingresses and NetworkPolicies.

Source: kubernetes/kubernetes pkg/printers/internalversion/printers.go.
"""

from collections.abc import Mapping
from datetime import datetime
from typing import Any, Final

from control_plane.api import meta
from control_plane.apiserver.endpoints.printers import common
from control_plane.apiserver.endpoints.printers.common import (
    Cells,
    Column,
    Printer,
    nested_string,
    nested_value,
    wide_column,
)

_MAX_LISTED: Final = 3


def _service_cells(obj: meta.Object, now: datetime) -> Cells:
    return [
        meta.name_of(obj), nested_string(obj, "spec", "type"),
        nested_string(obj, "spec", "clusterIP", default=common.NONE), _external_ip(obj), _service_ports(obj),
        common.age(obj, now), common.format_labels(nested_value(obj, "spec", "selector")),
    ]  # fmt: skip


def _external_ip(service: meta.Object) -> str:
    external_ips = nested_value(service, "spec", "externalIPs") or []
    match nested_string(service, "spec", "type"):
        case "ClusterIP" | "NodePort":
            return ",".join(external_ips) or common.NONE
        case "LoadBalancer":
            balancer_addresses = _load_balancer_addresses(service)
            return (
                ",".join([*([balancer_addresses] if balancer_addresses else []), *external_ips])
                or "<pending>"
            )
        case "ExternalName":
            return nested_string(service, "spec", "externalName")
        case _:
            return common.UNKNOWN


def _load_balancer_addresses(obj: meta.Object) -> str:
    entries = nested_value(obj, "status", "loadBalancer", "ingress") or ()
    return ",".join(sorted({entry.get("ip") or entry.get("hostname") or "" for entry in entries} - {""}))


def _service_ports(service: meta.Object) -> str:
    port_texts = []
    for port in nested_value(service, "spec", "ports") or ():
        node_port = f":{port['nodePort']}" if port.get("nodePort") else ""
        port_texts.append(f"{port.get('port', 0)}{node_port}/{port.get('protocol', '')}")
    return ",".join(port_texts) or common.NONE


def _endpoints_cells(obj: meta.Object, now: datetime) -> Cells:
    endpoints = [
        _host_port(address.get("ip", ""), port.get("port", 0))
        for subset in obj.get("subsets") or ()
        for port in subset.get("ports") or ()
        for address in subset.get("addresses") or ()
    ]
    # A headless service without ports still has addresses to show.
    if not endpoints:
        endpoints = [
            address.get("ip", "")
            for subset in obj.get("subsets") or ()
            if not subset.get("ports")
            for address in subset.get("addresses") or ()
        ]
    endpoints_cell = (
        common.format_truncated_list(endpoints, _MAX_LISTED) if obj.get("subsets") else common.NONE
    )
    return [meta.name_of(obj), endpoints_cell, common.age(obj, now)]


def _host_port(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _endpoint_slice_cells(obj: meta.Object, now: datetime) -> Cells:
    ports = [str(port["port"]) if port.get("port") is not None else "*" for port in obj.get("ports") or ()]
    addresses = [
        address for endpoint in obj.get("endpoints") or () for address in endpoint.get("addresses") or ()
    ]
    return [
        meta.name_of(obj), nested_string(obj, "addressType"),
        common.format_truncated_list(ports, _MAX_LISTED) or common.UNSET,
        common.format_truncated_list(addresses, _MAX_LISTED) or common.UNSET, common.age(obj, now),
    ]  # fmt: skip


def _ingress_cells(obj: meta.Object, now: datetime) -> Cells:
    rules = nested_value(obj, "spec", "rules") or ()
    hosts = [rule["host"] for rule in rules[:_MAX_LISTED] if rule.get("host")]
    hosts_cell = ",".join(hosts) or "*"
    if hosts and len(rules) > _MAX_LISTED:
        hosts_cell += f" + {len(rules) - _MAX_LISTED} more..."
    return [
        meta.name_of(obj), nested_string(obj, "spec", "ingressClassName", default=common.NONE), hosts_cell,
        _load_balancer_addresses(obj), "80, 443" if nested_value(obj, "spec", "tls") else "80",
        common.age(obj, now),
    ]  # fmt: skip


def _ingress_class_cells(obj: meta.Object, now: datetime) -> Cells:
    parameters = nested_value(obj, "spec", "parameters")
    parameters_cell = common.NONE
    if parameters:
        group = f".{parameters['apiGroup']}" if parameters.get("apiGroup") else ""
        parameters_cell = f"{parameters.get('kind', '')}{group}/{parameters.get('name', '')}"
    return [
        meta.name_of(obj),
        nested_string(obj, "spec", "controller"),
        parameters_cell,
        common.age(obj, now),
    ]


def _network_policy_cells(obj: meta.Object, now: datetime) -> Cells:
    return [
        meta.name_of(obj),
        common.format_label_selector(nested_value(obj, "spec", "podSelector") or {}),
        common.age(obj, now),
    ]


def _ip_address_cells(obj: meta.Object, now: datetime) -> Cells:
    return [
        meta.name_of(obj),
        _format_parent_ref(nested_value(obj, "spec", "parentRef")),
        common.age(obj, now),
    ]


def _format_parent_ref(reference: Mapping[str, Any] | None) -> str:
    if not reference:
        return common.NONE
    group = f".{reference['group']}" if reference.get("group") else ""
    parts = (
        f"{reference.get('resource', '')}{group}",
        reference.get("namespace", ""),
        reference.get("name", ""),
    )
    return "/".join(segment for segment in parts if segment)


def _service_cidr_cells(obj: meta.Object, now: datetime) -> Cells:
    return [meta.name_of(obj), ",".join(nested_value(obj, "spec", "cidrs") or ()), common.age(obj, now)]


PRINTERS: Final[dict[tuple[str, str], Printer]] = {
    ("", "Service"): Printer(
        (
            common.NAME,
            Column("Type", description="How the service is reached."),
            Column("Cluster-IP", description="The address inside the cluster."),
            Column("External-IP", description="Addresses outside the cluster."),
            Column("Port(s)", description="The ports, each with its node port after the colon."),
            common.AGE,
            wide_column("Selector", "Labels of the pods behind the service."),
        ),
        _service_cells,
    ),
    ("", "Endpoints"): Printer(
        (common.NAME, Column("Endpoints", description="Addresses and ports of the ready pods."), common.AGE),
        _endpoints_cells,
    ),
    ("discovery.k8s.io", "EndpointSlice"): Printer(
        (
            common.NAME,
            Column("AddressType", description="The type of the addresses."),
            Column("Ports", description="The ports of all endpoints."),
            Column("Endpoints", description="The addresses."),
            common.AGE,
        ),
        _endpoint_slice_cells,
    ),
    ("networking.k8s.io", "Ingress"): Printer(
        (
            common.NAME,
            Column("Class", description="The name of the IngressClass resource for this ingress"),
            Column(
                "Hosts",
                description="Hosts that incoming requests are matched against before the ingress rule",
            ),
            Column("Address", description="Where load balancers listen."),
            Column("Ports", description="Ports of TLS configurations that open"),
            common.AGE,
        ),
        _ingress_cells,
    ),
    ("networking.k8s.io", "IngressClass"): Printer(
        (
            common.NAME,
            Column("Controller", description="Controller that is responsible for handling this class"),
            Column("Parameters", description="A reference to a resource with additional parameters"),
            common.AGE,
        ),
        _ingress_class_cells,
    ),
    ("networking.k8s.io", "NetworkPolicy"): Printer(
        (
            common.NAME,
            Column("Pod-Selector", description="Selects the pods to which the policy applies."),
            common.AGE,
        ),
        _network_policy_cells,
    ),
    ("networking.k8s.io", "IPAddress"): Printer(
        (common.NAME, Column("ParentRef", description="The object that uses the address."), common.AGE),
        _ip_address_cells,
    ),
    ("networking.k8s.io", "ServiceCIDR"): Printer(
        (common.NAME, Column("CIDRs", description="The ranges for service addresses."), common.AGE),
        _service_cidr_cells,
    ),
}
