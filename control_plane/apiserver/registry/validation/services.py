"""Validation of services, after addresses and ports have been filled in.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (ValidateService, ValidateServiceUpdate).
"""

from __future__ import annotations

from typing import Final

from control_plane.api import errors, internal_types, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import (
    common,
    endpoint_rules,
    objectmeta,
    service_addresses,
)
from control_plane.apiserver.registry.validation.common import Found

_TYPES: Final = ("ClusterIP", "ExternalName", "LoadBalancer", "NodePort")
_POLICIES: Final = ("Cluster", "Local")
_DISTRIBUTIONS: Final = ("PreferClose", "PreferSameZone", "PreferSameNode")
_MAX_AFFINITY_SECONDS: Final = 86400
_RANGES: Final = "service.beta.kubernetes.io/load-balancer-source-ranges"
_HINTS: Final = "service.kubernetes.io/topology-aware-hints"
_MODE: Final = "service.kubernetes.io/topology-mode"
_BALANCED_ONLY: Final = "may only be used when `type` is 'LoadBalancer'"


def service(obj: Object) -> list[FieldError]:
    found: Found = []
    spec = obj.get("spec") or {}
    kind = spec.get("type") or ""
    annotations = (obj.get("metadata") or {}).get("annotations") or {}
    _topology_annotations(annotations, found)
    if not spec.get("ports") and kind != "ExternalName" and not service_addresses.is_headless(spec):
        found.append(errors.field_required("spec.ports"))
    _for_type(spec, kind, found)
    _ports(spec.get("ports") or (), found)
    objectmeta.validate_labels(spec.get("selector"), "spec.selector", found)
    _affinity(spec, found)
    service_addresses.cluster_addresses(spec, found)
    for index, text in enumerate(spec.get("externalIPs") or ()):
        before = len(found)
        common.ip_address(text, f"spec.externalIPs[{index}]", found)
        if len(found) == before:
            endpoint_rules.endpoint_address(text, f"spec.externalIPs[{index}]", found)
    common.one_of(kind, _TYPES, "spec.type", found)
    _port_numbers(spec.get("ports") or (), kind, found)
    _source_ranges(spec, annotations, kind, found)
    _balancer(spec, kind, found)
    _traffic(spec, kind, found)
    return found


def _for_type(spec: Object, kind: str, found: Found) -> None:
    if kind in ("LoadBalancer", "NodePort") and service_addresses.is_headless(spec):
        text = f"may not be set to 'None' for {kind} services"
        found.append(errors.field_invalid("spec.clusterIPs[0]", "None", text))
    if kind != "ExternalName":
        return
    forbidden = {
        "clusterIPs": service_addresses.addresses_of(spec),
        "ipFamilies": spec.get("ipFamilies"),
        "ipFamilyPolicy": spec.get("ipFamilyPolicy"),
    }
    for field, value in forbidden.items():
        if value:
            found.append(errors.field_forbidden(f"spec.{field}", "may not be set for ExternalName services"))
    name = (spec.get("externalName") or "").removesuffix(".")
    if name:
        common.subdomain(name, "spec.externalName", found)
    else:
        found.append(errors.field_required("spec.externalName"))


def _ports(ports: list[Object] | tuple[Object, ...], found: Found) -> None:
    names: set[str] = set()
    for index, port in enumerate(ports):
        path, name, number = f"spec.ports[{index}]", port.get("name") or "", port.get("port") or 0
        if name:
            common.label(name, f"{path}.name", found)
            if name in names:
                found.append(errors.field_duplicate(f"{path}.name", name))
            names.add(name)
        elif len(ports) > 1:
            found.append(errors.field_required(f"{path}.name"))
        for message in validation_names.is_port_number(number):
            found.append(errors.field_invalid(f"{path}.port", number, message))
        common.one_of(port.get("protocol"), common.PROTOCOLS, f"{path}.protocol", found)
        common.port_number_or_name(port.get("targetPort"), f"{path}.targetPort", found)
        if port.get("appProtocol") is not None:
            common.qualified_name(port["appProtocol"], f"{path}.appProtocol", found)


def _port_numbers(ports: list[Object] | tuple[Object, ...], kind: str, found: Found) -> None:
    """Requires node ports and Service ports to be unique for each protocol."""
    node_ports: set[tuple[object, object]] = set()
    pairs: set[tuple[object, object]] = set()
    if kind == "ClusterIP":
        text = "may not be used when `type` is 'ClusterIP'"
        found += [
            errors.field_forbidden(f"spec.ports[{index}].nodePort", text)
            for index, port in enumerate(ports)
            if port.get("nodePort")
        ]
    for index, port in enumerate(ports):
        key = port.get("protocol"), port.get("nodePort")
        if key[1] and key in node_ports:
            found.append(errors.field_duplicate(f"spec.ports[{index}].nodePort", key[1]))
        node_ports.add(key)
    for index, port in enumerate(ports):
        key = port.get("protocol"), port.get("port")
        if key in pairs:
            shown = internal_types.to_internal("core.ServicePort", {"protocol": key[0], "port": key[1]})
            found.append(errors.field_duplicate(f"spec.ports[{index}]", shown))
        pairs.add(key)


def _affinity(spec: Object, found: Found) -> None:
    affinity, config = spec.get("sessionAffinity"), spec.get("sessionAffinityConfig")
    common.one_of(affinity, ("ClientIP", "None"), "spec.sessionAffinity", found)
    path = "spec.sessionAffinityConfig"
    if affinity == "None" and config is not None:
        text = "must not be set when session affinity is None"
        found.append(errors.field_forbidden(path, text))
    if affinity != "ClientIP":
        return
    value = config
    for field in ("clientIP", "timeoutSeconds"):
        if value is None:
            break
        path, value = f"{path}.{field}", value.get(field)
    if value is None:
        found.append(errors.field_required(path, "when session affinity type is ClientIP"))
    elif not 0 < value <= _MAX_AFFINITY_SECONDS:
        text = f"must be greater than 0 and less than {_MAX_AFFINITY_SECONDS}"
        found.append(errors.field_invalid(path, value, text))


def _source_ranges(spec: Object, annotations: dict[str, str], kind: str, found: Found) -> None:
    """Validates ``loadBalancerSourceRanges``, or else the legacy annotation."""
    ranges, annotation = spec.get("loadBalancerSourceRanges") or (), annotations.get(_RANGES)
    if ranges:
        path = "spec.LoadBalancerSourceRanges"
        texts = [(f"{path}[{index}]", text) for index, text in enumerate(ranges)]
    elif annotation is not None:
        path = f"metadata.annotations[{_RANGES}]"
        texts = [(path, text) for text in annotation.split(",")] if annotation.strip() else []
    else:
        return
    if kind != "LoadBalancer":
        found.append(errors.field_forbidden(path, _BALANCED_ONLY))
    for where, text in texts:
        common.cidr(text.strip(), where, found)


def _topology_annotations(annotations: dict[str, str], found: Found) -> None:
    hints, mode = annotations.get(_HINTS), annotations.get(_MODE)
    if hints is not None and mode is not None and hints != mode:
        text = f"must match annotations[{_HINTS}] when both are specified"
        found.append(errors.field_invalid(f"metadata.annotations[{_MODE}]", mode, text))


def _balancer(spec: Object, kind: str, found: Found) -> None:
    allocates, balancer = spec.get("allocateLoadBalancerNodePorts"), spec.get("loadBalancerClass")
    if kind == "LoadBalancer":
        if allocates is None:
            found.append(errors.field_required("allocateLoadBalancerNodePorts"))
        if balancer is not None:
            common.qualified_name(balancer, "spec.loadBalancerClass", found)
        return
    for field, value in (("allocateLoadBalancerNodePorts", allocates), ("loadBalancerClass", balancer)):
        if value is not None:
            found.append(errors.field_forbidden(f"spec.{field}", _BALANCED_ONLY))


def _needs_health_check(spec: Object) -> bool:
    return spec.get("type") == "LoadBalancer" and spec.get("externalTrafficPolicy") == "Local"


def _traffic(spec: Object, kind: str, found: Found) -> None:
    external, internal = spec.get("externalTrafficPolicy"), spec.get("internalTrafficPolicy")
    accessible = kind in ("NodePort", "LoadBalancer") or (kind == "ClusterIP" and spec.get("externalIPs"))
    if accessible:
        common.one_of(external, _POLICIES, "spec.externalTrafficPolicy", found)
    elif external:
        text = "may only be set for externally-accessible services"
        found.append(errors.field_invalid("spec.externalTrafficPolicy", external, text))
    _health_port(spec, found)
    if internal is None and kind in ("NodePort", "LoadBalancer", "ClusterIP"):
        found.append(errors.field_required("spec.internalTrafficPolicy"))
    common.optional_one_of(internal, _POLICIES, "spec.internalTrafficPolicy", found)
    distribution = spec.get("trafficDistribution")
    common.optional_one_of(distribution, _DISTRIBUTIONS, "spec.trafficDistribution", found)


def _health_port(spec: Object, found: Found) -> None:
    path, port = "spec.healthCheckNodePort", spec.get("healthCheckNodePort")
    if not _needs_health_check(spec):
        if port:
            text = "may only be set when `type` is 'LoadBalancer' and `externalTrafficPolicy` is 'Local'"
            found.append(errors.field_invalid(path, port, text))
    elif not port:
        found.append(errors.field_required(path))
    else:
        for message in validation_names.is_port_number(port):
            found.append(errors.field_invalid(path, port, message))


def service_update(new: Object, old: Object) -> list[FieldError]:
    found: Found = []
    spec, old_spec = new.get("spec") or {}, old.get("spec") or {}
    service_addresses.addresses_are_kept(spec, old_spec, found)
    balancer = spec.get("loadBalancerClass")
    balanced = old_spec.get("type") == spec.get("type") == "LoadBalancer"
    if balanced and balancer != old_spec.get("loadBalancerClass"):
        found.append(errors.field_invalid("spec.loadBalancerClass", balancer, service_addresses.ONCE))
    same_port = spec.get("healthCheckNodePort") == old_spec.get("healthCheckNodePort")
    if _needs_health_check(spec) and _needs_health_check(old_spec) and not same_port:
        found.append(errors.field_forbidden("spec.healthCheckNodePort", common.IMMUTABLE))
    return found + common.only_new(service, new, old)


def service_status_update(new: Object, old: Object) -> list[FieldError]:
    return common.only_new(_status, new, old)


def _status(obj: Object) -> Found:
    found: Found = []
    ingresses = ((obj.get("status") or {}).get("loadBalancer") or {}).get("ingress") or ()
    path = "status.loadBalancer.ingress"
    if ingresses and (obj.get("spec") or {}).get("type") != "LoadBalancer":
        text = "may only be used when `spec.type` is 'LoadBalancer'"
        return [errors.field_forbidden(path, text)]
    for index, ingress in enumerate(ingresses):
        address, mode = ingress.get("ip"), ingress.get("ipMode")
        if address:
            common.ip_address(address, f"{path}[{index}].ip", found)
            if mode is None:
                text = "must be specified when `ip` is set"
                found.append(errors.field_required(f"{path}[{index}].ipMode", text))
            common.optional_one_of(mode, ("Proxy", "VIP"), f"{path}[{index}].ipMode", found)
        elif mode is not None:
            text = "may not be specified when `ip` is not set"
            found.append(errors.field_forbidden(f"{path}[{index}].ipMode", text))
        common.host_name(ingress.get("hostname"), f"{path}[{index}].hostname", found)
    return found
