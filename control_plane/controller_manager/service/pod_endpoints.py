"""Pure translation of a Service and its pods into endpoints, shared by EndpointSlices and Endpoints.

Source: k8s.io/endpointslice (utils.go, reconciler.go), pkg/controller/endpoint.
"""

import math
from collections.abc import Iterable, Mapping
from operator import attrgetter
from typing import Literal, NamedTuple

from control_plane.api import v1, validation_names
from control_plane.api.meta import (
    annotations_of,
    is_deleting,
    labels_of,
    name_of,
    namespace_of,
    uid_of,
)
from control_plane.controller_manager.pods import is_pod_ready, phase_of
from control_plane.controller_manager.service.subsets import repack_subsets

HEADLESS_LABEL = "service.kubernetes.io/headless"
SERVICE_NAME = "kubernetes.io/service-name"
MANAGED_BY = "endpointslice.kubernetes.io/managed-by"
CONTROLLER_NAME = "endpointslice-controller.k8s.io"
TRIGGER_TIME = "endpoints.kubernetes.io/last-change-trigger-time"
ZONE = "topology.kubernetes.io/zone"
_OVER_CAPACITY = "endpoints.kubernetes.io/over-capacity"
_MAX_ADDRESSES = 1000
_ADDRESS_FIELDS: tuple[Literal["addresses", "notReadyAddresses"], ...] = ("addresses", "notReadyAddresses")

#: A port as endpoints state it: (name, protocol, port, appProtocol).
type Port = tuple[str, str, int, str]


def with_trigger_time(annotations: Mapping[str, str], trigger: str) -> dict[str, str]:
    """Sets or removes the trigger time annotation, so that an old value is never reused."""
    retained_annotations = {name: value for name, value in annotations.items() if name != TRIGGER_TIME}
    return {**retained_annotations, TRIGGER_TIME: trigger} if trigger else retained_annotations


def endpoints_annotations(annotations: Mapping[str, str], trigger: str, *, truncated: bool) -> dict[str, str]:
    retained_annotations = {name: value for name, value in annotations.items() if name != _OVER_CAPACITY}
    return {
        **with_trigger_time(retained_annotations, trigger),
        **({_OVER_CAPACITY: "truncated"} if truncated else {}),
    }


def is_marked_truncated(endpoints: v1.Endpoints) -> bool:
    return _OVER_CAPACITY in annotations_of(endpoints)


def resolve_target_port(target: int | str, protocol: str, pod: v1.Pod) -> int | None:
    """The number of a (possibly named) target port in this pod; None if the pod has no such port."""
    if isinstance(target, int):
        return target
    spec = pod.get("spec") or {}
    sidecars = [item for item in spec.get("initContainers") or () if item.get("restartPolicy") == "Always"]
    for container in (*(spec.get("containers") or ()), *sidecars):
        for port in container.get("ports") or ():
            if port.get("name") == target and port.get("protocol", "TCP") == protocol:
                return int(port["containerPort"])
    return None


def ports_for(service: v1.Service, pod: v1.Pod) -> tuple[Port, ...]:
    """The service's ports as this pod serves them."""
    ports: list[Port] = []
    for item in service["spec"].get("ports") or ():
        protocol = item.get("protocol") or "TCP"
        target = item.get("targetPort")
        number = resolve_target_port(target if target not in (None, "") else int(item["port"]), protocol, pod)
        if number is not None:
            ports.append((item.get("name") or "", protocol, number, item.get("appProtocol") or ""))
    return tuple(ports)


def canonical_ip(text: str) -> str:
    """Rewrites the legacy notations that pods and Endpoints may contain and EndpointSlices reject."""
    if ":" not in text and ".0" not in text and not text.startswith("0"):
        return text
    return validation_names.canonical_ip(text)


def pod_ips(pod: v1.Pod, family: str) -> list[str]:
    """Addresses of the family ("IPv4" or "IPv6")."""
    status = pod.get("status") or {}
    ips = [item.get("ip", "") for item in status.get("podIPs") or ()] or [status.get("podIP", "")]
    return [ip for ip in map(canonical_ip, ips) if ip and (":" in ip) == (family == "IPv6")]


def should_pod_be_in_endpoints(pod: v1.Pod, *, include_terminating: bool) -> bool:
    """Returns whether the pod has an IP and is in a state that belongs in the endpoints.

    Source: endpointslice util ShouldPodBeInEndpoints.
    """
    if phase_of(pod) in ("Succeeded", "Failed"):
        return False
    if not (pod.get("status") or {}).get("podIP"):
        return False
    return include_terminating or not is_deleting(pod)


def ip_families(service: v1.Service) -> list[str]:
    return list(service["spec"].get("ipFamilies") or ["IPv4"])


def is_headless(service: v1.Service) -> bool:
    return bool(service["spec"].get("clusterIP") == "None")


def should_publish_endpoint(service: v1.Service, node: v1.Node | None) -> bool:
    """Excludes pods whose node was deleted, unless ``publishNotReadyAddresses`` is set."""
    return node is not None or bool(service["spec"].get("publishNotReadyAddresses"))


def pod_to_endpoint(service: v1.Service, pod: v1.Pod, family: str, node: v1.Node | None) -> v1.Endpoint:
    """One endpoint of an EndpointSlice."""
    is_serving = is_pod_ready(pod)
    is_terminating = is_deleting(pod)
    publish_not_ready = bool(service["spec"].get("publishNotReadyAddresses"))
    endpoint: v1.Endpoint = {
        "addresses": pod_ips(pod, family)[:1],
        "conditions": {
            "ready": publish_not_ready or (is_serving and not is_terminating),
            "serving": is_serving,
            "terminating": is_terminating,
        },
        "targetRef": {
            "kind": "Pod",
            "namespace": namespace_of(pod),
            "name": name_of(pod),
            "uid": uid_of(pod),
        },
    }
    node_name = (pod.get("spec") or {}).get("nodeName")
    if node_name:
        endpoint["nodeName"] = node_name
    if node is not None and labels_of(node).get(ZONE):
        endpoint["zone"] = labels_of(node)[ZONE]
    hostname = (pod.get("spec") or {}).get("hostname")
    if hostname and (pod.get("spec") or {}).get("subdomain") == name_of(service):
        endpoint["hostname"] = hostname
    return endpoint


def slice_ports(ports: Iterable[Port]) -> list[v1.EndpointPort]:
    result: list[v1.EndpointPort] = []
    for name, protocol, port_number, app in ports:
        entry: v1.EndpointPort = {"name": name, "protocol": protocol, "port": port_number}
        if app:
            entry["appProtocol"] = app
        result.append(entry)
    return result


def slice_labels(service: v1.Service) -> dict[str, str]:
    """The service's labels (not the reserved ones) and the controller's own."""
    reserved_labels = {SERVICE_NAME, MANAGED_BY, HEADLESS_LABEL}
    labels = {key: value for key, value in labels_of(service).items() if key not in reserved_labels}
    labels[SERVICE_NAME] = name_of(service)
    labels[MANAGED_BY] = CONTROLLER_NAME
    if is_headless(service):
        labels[HEADLESS_LABEL] = ""
    return labels


class Address(NamedTuple):
    """One pod in an Endpoints object. ``order`` is its sort key, and ``entry`` its EndpointAddress."""

    order: str
    ports: tuple[Port, ...]
    is_ready: bool
    entry: v1.EndpointAddress


def pod_to_endpoint_address(service: v1.Service, pod: v1.Pod) -> Address | None:
    """Returns None if the pod has no address of the primary family, or none of the Service's ports."""
    ips, ports = pod_ips(pod, ip_families(service)[0]), ports_for(service, pod)
    if not ips or (not ports and service["spec"].get("ports")):
        return None
    spec = pod.get("spec") or {}
    target: v1.ObjectReference = {
        "kind": "Pod",
        "namespace": namespace_of(pod),
        "name": name_of(pod),
        "uid": uid_of(pod),
    }
    entry: v1.EndpointAddress = {"ip": ips[0], "targetRef": target}
    if spec.get("nodeName"):
        entry["nodeName"] = spec["nodeName"]
    if spec.get("hostname") and spec.get("subdomain") == name_of(service):
        entry["hostname"] = spec["hostname"]
    is_ready = bool(service["spec"].get("publishNotReadyAddresses")) or is_pod_ready(pod)
    return Address(f"{ips[0]} {name_of(pod)}", ports, is_ready, entry)


def build_subsets(addresses: Iterable[Address]) -> list[v1.EndpointSubset]:
    """Returns the subsets of an Endpoints object: the addresses in order, grouped by their ports."""
    groups: dict[tuple[Port, ...], tuple[list[v1.EndpointAddress], list[v1.EndpointAddress]]] = {}
    for _, ports, is_ready, entry in sorted(addresses, key=attrgetter("order")):
        ready_addresses, not_ready = groups.get(ports) or groups.setdefault(ports, ([], []))
        (ready_addresses if is_ready else not_ready).append(entry)
    subsets: list[v1.EndpointSubset] = []
    for ports, (ready_addresses, not_ready) in sorted(groups.items()):
        subset: v1.EndpointSubset = {}
        if ready_addresses:
            subset["addresses"] = ready_addresses
        if not_ready:
            subset["notReadyAddresses"] = not_ready
        if ports:
            subset["ports"] = slice_ports(ports)
            for port in subset["ports"]:
                if not port["name"]:
                    del port["name"]
        if ready_addresses or not_ready:
            subsets.append(subset)
    return repack_subsets(subsets) if len(subsets) > 1 else subsets


def truncate_subsets(subsets: list[v1.EndpointSubset]) -> tuple[list[v1.EndpointSubset], bool]:
    """Limits subsets to 1,000 addresses, and returns whether any were dropped.

    Ready addresses have priority, and subsets are truncated proportionally.

    Source: pkg/controller/endpoint (truncateEndpoints).
    """
    capacity, is_truncated = _MAX_ADDRESSES, False
    result = [subset.copy() for subset in subsets]
    for field in _ADDRESS_FIELDS:
        total = sum(len(subset.get(field) or ()) for subset in result)
        if total <= capacity:
            capacity -= total
            continue
        is_truncated, limit = True, capacity
        for subset in result:
            addresses = subset.pop(field, [])
            keep_count = min(capacity, math.ceil(len(addresses) * limit / total))
            capacity -= keep_count
            if keep_count:
                subset[field] = addresses[:keep_count]
    return [subset for subset in result if subset.keys() - {"ports"}], is_truncated
