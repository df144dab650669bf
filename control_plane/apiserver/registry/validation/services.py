"""Validation of services, after addresses and ports have been filled in.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (ValidateService, ValidateServiceUpdate).
"""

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
from control_plane.apiserver.registry.validation.common import FieldErrors

_TYPES: Final = ("ClusterIP", "ExternalName", "LoadBalancer", "NodePort")
_POLICIES: Final = ("Cluster", "Local")
_DISTRIBUTIONS: Final = ("PreferClose", "PreferSameZone", "PreferSameNode")
_MAX_AFFINITY_SECONDS: Final = 86400
_SOURCE_RANGES_ANNOTATION: Final = "service.beta.kubernetes.io/load-balancer-source-ranges"
_TOPOLOGY_HINTS_ANNOTATION: Final = "service.kubernetes.io/topology-aware-hints"
_TOPOLOGY_MODE_ANNOTATION: Final = "service.kubernetes.io/topology-mode"
_LOAD_BALANCER_ONLY: Final = "may only be used when `type` is 'LoadBalancer'"


def validate_service(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    spec = obj.get("spec") or {}
    service_type = spec.get("type") or ""
    annotations = (obj.get("metadata") or {}).get("annotations") or {}
    _validate_topology_annotations(annotations, field_errors)
    if not spec.get("ports") and service_type != "ExternalName" and not service_addresses.is_headless(spec):
        field_errors.append(errors.field_required("spec.ports"))
    _validate_type_specific_fields(spec, service_type, field_errors)
    _validate_ports(spec.get("ports") or (), field_errors)
    objectmeta.validate_labels(spec.get("selector"), "spec.selector", field_errors)
    _validate_session_affinity(spec, field_errors)
    service_addresses.validate_cluster_ips(spec, field_errors)
    for index, text in enumerate(spec.get("externalIPs") or ()):
        old_error_count = len(field_errors)
        common.validate_ip_address(text, f"spec.externalIPs[{index}]", field_errors)
        if len(field_errors) == old_error_count:
            endpoint_rules.validate_endpoint_ip(text, f"spec.externalIPs[{index}]", field_errors)
    common.validate_required_enum(service_type, _TYPES, "spec.type", field_errors)
    _validate_unique_ports(spec.get("ports") or (), service_type, field_errors)
    _validate_source_ranges(spec, annotations, service_type, field_errors)
    _validate_load_balancer_fields(spec, service_type, field_errors)
    _validate_traffic_policies(spec, service_type, field_errors)
    return field_errors


def _validate_type_specific_fields(spec: Object, service_type: str, field_errors: FieldErrors) -> None:
    if service_type in ("LoadBalancer", "NodePort") and service_addresses.is_headless(spec):
        text = f"may not be set to 'None' for {service_type} services"
        field_errors.append(errors.field_invalid("spec.clusterIPs[0]", "None", text))
    if service_type != "ExternalName":
        return
    forbidden_fields = {
        "clusterIPs": service_addresses.cluster_ips(spec),
        "ipFamilies": spec.get("ipFamilies"),
        "ipFamilyPolicy": spec.get("ipFamilyPolicy"),
    }
    for field, value in forbidden_fields.items():
        if value:
            field_errors.append(
                errors.field_forbidden(f"spec.{field}", "may not be set for ExternalName services")
            )
    name = (spec.get("externalName") or "").removesuffix(".")
    if name:
        common.validate_dns_subdomain(name, "spec.externalName", field_errors)
    else:
        field_errors.append(errors.field_required("spec.externalName"))


def _validate_ports(ports: list[Object] | tuple[Object, ...], field_errors: FieldErrors) -> None:
    names: set[str] = set()
    for index, port in enumerate(ports):
        path, name, port_number = f"spec.ports[{index}]", port.get("name") or "", port.get("port") or 0
        if name:
            common.validate_dns_label(name, f"{path}.name", field_errors)
            if name in names:
                field_errors.append(errors.field_duplicate(f"{path}.name", name))
            names.add(name)
        elif len(ports) > 1:
            field_errors.append(errors.field_required(f"{path}.name"))
        for message in validation_names.is_port_number(port_number):
            field_errors.append(errors.field_invalid(f"{path}.port", port_number, message))
        common.validate_required_enum(
            port.get("protocol"), common.PROTOCOLS, f"{path}.protocol", field_errors
        )
        common.validate_port_number_or_name(port.get("targetPort"), f"{path}.targetPort", field_errors)
        if port.get("appProtocol") is not None:
            common.validate_qualified_name(port["appProtocol"], f"{path}.appProtocol", field_errors)


def _validate_unique_ports(
    ports: list[Object] | tuple[Object, ...], service_type: str, field_errors: FieldErrors
) -> None:
    """Requires node ports and Service ports to be unique for each protocol."""
    node_ports: set[tuple[object, object]] = set()
    pairs: set[tuple[object, object]] = set()
    if service_type == "ClusterIP":
        text = "may not be used when `type` is 'ClusterIP'"
        field_errors += [
            errors.field_forbidden(f"spec.ports[{index}].nodePort", text)
            for index, port in enumerate(ports)
            if port.get("nodePort")
        ]
    for index, port in enumerate(ports):
        key = port.get("protocol"), port.get("nodePort")
        if key[1] and key in node_ports:
            field_errors.append(errors.field_duplicate(f"spec.ports[{index}].nodePort", key[1]))
        node_ports.add(key)
    for index, port in enumerate(ports):
        key = port.get("protocol"), port.get("port")
        if key in pairs:
            internal_value = internal_types.to_internal_type(
                "core.ServicePort", {"protocol": key[0], "port": key[1]}
            )
            field_errors.append(errors.field_duplicate(f"spec.ports[{index}]", internal_value))
        pairs.add(key)


def _validate_session_affinity(spec: Object, field_errors: FieldErrors) -> None:
    affinity, config = spec.get("sessionAffinity"), spec.get("sessionAffinityConfig")
    common.validate_required_enum(affinity, ("ClientIP", "None"), "spec.sessionAffinity", field_errors)
    path = "spec.sessionAffinityConfig"
    if affinity == "None" and config is not None:
        text = "must not be set when session affinity is None"
        field_errors.append(errors.field_forbidden(path, text))
    if affinity != "ClientIP":
        return
    value = config
    for field in ("clientIP", "timeoutSeconds"):
        if value is None:
            break
        path, value = f"{path}.{field}", value.get(field)
    if value is None:
        field_errors.append(errors.field_required(path, "when session affinity type is ClientIP"))
    elif not 0 < value <= _MAX_AFFINITY_SECONDS:
        text = f"must be greater than 0 and less than {_MAX_AFFINITY_SECONDS}"
        field_errors.append(errors.field_invalid(path, value, text))


def _validate_source_ranges(
    spec: Object, annotations: dict[str, str], service_type: str, field_errors: FieldErrors
) -> None:
    """Validates ``loadBalancerSourceRanges``, or else the legacy annotation."""
    ranges, annotation = (
        spec.get("loadBalancerSourceRanges") or (),
        annotations.get(_SOURCE_RANGES_ANNOTATION),
    )
    if ranges:
        path = "spec.LoadBalancerSourceRanges"
        cidrs_with_paths = [(f"{path}[{index}]", text) for index, text in enumerate(ranges)]
    elif annotation is not None:
        path = f"metadata.annotations[{_SOURCE_RANGES_ANNOTATION}]"
        cidrs_with_paths = [(path, text) for text in annotation.split(",")] if annotation.strip() else []
    else:
        return
    if service_type != "LoadBalancer":
        field_errors.append(errors.field_forbidden(path, _LOAD_BALANCER_ONLY))
    for field_path, text in cidrs_with_paths:
        common.validate_cidr(text.strip(), field_path, field_errors)


def _validate_topology_annotations(annotations: dict[str, str], field_errors: FieldErrors) -> None:
    hints, mode = annotations.get(_TOPOLOGY_HINTS_ANNOTATION), annotations.get(_TOPOLOGY_MODE_ANNOTATION)
    if hints is not None and mode is not None and hints != mode:
        text = f"must match annotations[{_TOPOLOGY_HINTS_ANNOTATION}] when both are specified"
        field_errors.append(
            errors.field_invalid(f"metadata.annotations[{_TOPOLOGY_MODE_ANNOTATION}]", mode, text)
        )


def _validate_load_balancer_fields(spec: Object, service_type: str, field_errors: FieldErrors) -> None:
    allocates_ports, lb_class = spec.get("allocateLoadBalancerNodePorts"), spec.get("loadBalancerClass")
    if service_type == "LoadBalancer":
        if allocates_ports is None:
            field_errors.append(errors.field_required("allocateLoadBalancerNodePorts"))
        if lb_class is not None:
            common.validate_qualified_name(lb_class, "spec.loadBalancerClass", field_errors)
        return
    for field, value in (("allocateLoadBalancerNodePorts", allocates_ports), ("loadBalancerClass", lb_class)):
        if value is not None:
            field_errors.append(errors.field_forbidden(f"spec.{field}", _LOAD_BALANCER_ONLY))


def _needs_health_check_node_port(spec: Object) -> bool:
    return spec.get("type") == "LoadBalancer" and spec.get("externalTrafficPolicy") == "Local"


def _validate_traffic_policies(spec: Object, service_type: str, field_errors: FieldErrors) -> None:
    external_policy, internal_policy = spec.get("externalTrafficPolicy"), spec.get("internalTrafficPolicy")
    is_external = service_type in ("NodePort", "LoadBalancer") or (
        service_type == "ClusterIP" and spec.get("externalIPs")
    )
    if is_external:
        common.validate_required_enum(external_policy, _POLICIES, "spec.externalTrafficPolicy", field_errors)
    elif external_policy:
        text = "may only be set for externally-accessible services"
        field_errors.append(errors.field_invalid("spec.externalTrafficPolicy", external_policy, text))
    _validate_health_check_node_port(spec, field_errors)
    if internal_policy is None and service_type in ("NodePort", "LoadBalancer", "ClusterIP"):
        field_errors.append(errors.field_required("spec.internalTrafficPolicy"))
    common.validate_optional_enum(internal_policy, _POLICIES, "spec.internalTrafficPolicy", field_errors)
    distribution = spec.get("trafficDistribution")
    common.validate_optional_enum(distribution, _DISTRIBUTIONS, "spec.trafficDistribution", field_errors)


def _validate_health_check_node_port(spec: Object, field_errors: FieldErrors) -> None:
    path, port = "spec.healthCheckNodePort", spec.get("healthCheckNodePort")
    if not _needs_health_check_node_port(spec):
        if port:
            text = "may only be set when `type` is 'LoadBalancer' and `externalTrafficPolicy` is 'Local'"
            field_errors.append(errors.field_invalid(path, port, text))
    elif not port:
        field_errors.append(errors.field_required(path))
    else:
        for message in validation_names.is_port_number(port):
            field_errors.append(errors.field_invalid(path, port, message))


def validate_service_update(new: Object, old: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    spec, old_spec = new.get("spec") or {}, old.get("spec") or {}
    service_addresses.validate_cluster_ips_update(spec, old_spec, field_errors)
    lb_class = spec.get("loadBalancerClass")
    stays_load_balancer = old_spec.get("type") == spec.get("type") == "LoadBalancer"
    if stays_load_balancer and lb_class != old_spec.get("loadBalancerClass"):
        field_errors.append(
            errors.field_invalid("spec.loadBalancerClass", lb_class, service_addresses.IMMUTABLE_MESSAGE)
        )
    same_port = spec.get("healthCheckNodePort") == old_spec.get("healthCheckNodePort")
    if _needs_health_check_node_port(spec) and _needs_health_check_node_port(old_spec) and not same_port:
        field_errors.append(errors.field_forbidden("spec.healthCheckNodePort", common.IMMUTABLE))
    return field_errors + common.newly_introduced_errors(validate_service, new, old)


def validate_service_status_update(new: Object, old: Object) -> list[FieldError]:
    return common.newly_introduced_errors(_validate_service_status, new, old)


def _validate_service_status(obj: Object) -> FieldErrors:
    field_errors: FieldErrors = []
    ingresses = ((obj.get("status") or {}).get("loadBalancer") or {}).get("ingress") or ()
    path = "status.loadBalancer.ingress"
    if ingresses and (obj.get("spec") or {}).get("type") != "LoadBalancer":
        text = "may only be used when `spec.type` is 'LoadBalancer'"
        return [errors.field_forbidden(path, text)]
    for index, ingress in enumerate(ingresses):
        address, mode = ingress.get("ip"), ingress.get("ipMode")
        if address:
            common.validate_ip_address(address, f"{path}[{index}].ip", field_errors)
            if mode is None:
                text = "must be specified when `ip` is set"
                field_errors.append(errors.field_required(f"{path}[{index}].ipMode", text))
            common.validate_optional_enum(mode, ("Proxy", "VIP"), f"{path}[{index}].ipMode", field_errors)
        elif mode is not None:
            text = "may not be specified when `ip` is not set"
            field_errors.append(errors.field_forbidden(f"{path}[{index}].ipMode", text))
        common.validate_hostname(ingress.get("hostname"), f"{path}[{index}].hostname", field_errors)
    return field_errors
