"""Validation of ingresses and their classes.

Source: kubernetes/kubernetes pkg/apis/networking/validation/validation.go (ValidateIngressSpec,
ValidateIngressClass).
"""

from typing import Final

from control_plane.api import errors, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import FieldErrors


def _validate_typed_reference(reference: Object, path: str, field_errors: FieldErrors) -> None:
    """Validates a typed object reference."""
    if reference.get("apiGroup") is not None:
        common.validate_dns_subdomain(reference["apiGroup"], f"{path}.apiGroup", field_errors)
    common.validate_path_segments(reference, ("kind", "name"), path, field_errors)


def _validate_backend(backend: Object, path: str, field_errors: FieldErrors) -> None:
    service, resource = backend.get("service"), backend.get("resource")
    if resource is not None and service is not None:
        field_errors.append(errors.field_invalid(path, "", "cannot set both resource and service backends"))
    elif resource is not None:
        _validate_typed_reference(resource, f"{path}.resource", field_errors)
    elif service is not None:
        _validate_service_backend(service, path, field_errors)
    else:
        field_errors.append(errors.field_invalid(path, "", "resource or service backend is required"))


def _validate_service_backend(service: Object, path: str, field_errors: FieldErrors) -> None:
    name, port = service.get("name") or "", service.get("port") or {}
    if not name:
        field_errors.append(errors.field_required(f"{path}.service.name"))
    else:
        common.validate_dns_label(name, f"{path}.service.name", field_errors)
    port_path = f"{path}.service.port"
    if port.get("name") and port.get("number"):
        field_errors.append(errors.field_invalid(path, "", "cannot set both port name & port number"))
    elif port.get("name"):
        common.validate_port_number_or_name(port["name"], f"{port_path}.name", field_errors)
    elif port.get("number"):
        common.validate_port_number_or_name(port["number"], f"{port_path}.number", field_errors)
    else:
        field_errors.append(errors.field_required(path, "port name or number is required"))


def _validate_host(host: str, path: str, field_errors: FieldErrors) -> None:
    is_wildcard = "*" in host
    check = (
        validation_names.is_wildcard_dns1123_subdomain
        if is_wildcard
        else validation_names.is_dns1123_subdomain
    )
    for message in check(host):
        field_errors.append(errors.field_invalid(path, host, message))


_BAD_PATH_PARTS: Final = ("//", "/./", "/../", "%2f", "%2F")
_PATH_TYPES: Final = ("Exact", "ImplementationSpecific", "Prefix")


def _validate_http_path(item: Object, path: str, field_errors: FieldErrors) -> None:
    path_type, text = item.get("pathType"), item.get("path") or ""
    if path_type is None:
        field_errors.append(errors.field_required(f"{path}.pathType", "pathType must be specified"))
        return
    needs_absolute_path = path_type in ("Exact", "Prefix")
    if path_type not in _PATH_TYPES:
        field_errors.append(errors.field_not_supported(f"{path}.pathType", path_type, _PATH_TYPES))
    elif (needs_absolute_path or text) and not text.startswith("/"):
        field_errors.append(errors.field_invalid(f"{path}.path", text, "must be an absolute path"))
    if needs_absolute_path:
        for bad_sequence in _BAD_PATH_PARTS:
            if bad_sequence in text:
                field_errors.append(
                    errors.field_invalid(f"{path}.path", text, f"must not contain '{bad_sequence}'")
                )
        for bad_sequence in ("/..", "/."):
            if text.endswith(bad_sequence):
                field_errors.append(
                    errors.field_invalid(f"{path}.path", text, f"cannot end with '{bad_sequence}'")
                )
    _validate_backend(item.get("backend") or {}, f"{path}.backend", field_errors)


def validate_ingress(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    spec = obj.get("spec") or {}
    if not spec.get("rules") and spec.get("defaultBackend") is None:
        text = "either `defaultBackend` or `rules` must be specified"
        field_errors.append(errors.field_invalid("spec", spec.get("rules"), text))
    if spec.get("defaultBackend") is not None:
        _validate_backend(spec["defaultBackend"], "spec.defaultBackend", field_errors)
    for index, rule in enumerate(spec.get("rules") or ()):
        _validate_ingress_rule(rule, f"spec.rules[{index}]", field_errors)
    for index, tls in enumerate(spec.get("tls") or ()):
        for number, host in enumerate(tls.get("hosts") or ()):
            _validate_host(host, f"spec.tls[{index}].hosts[{number}]", field_errors)
        if tls.get("secretName"):
            common.validate_dns_subdomain(tls["secretName"], f"spec.tls[{index}].secretName", field_errors)
    if spec.get("ingressClassName") is not None:
        common.validate_dns_subdomain(spec["ingressClassName"], "spec.ingressClassName", field_errors)
    return field_errors


def _validate_ingress_rule(rule: Object, path: str, field_errors: FieldErrors) -> None:
    host, http_rule = rule.get("host"), rule.get("http")
    if host:
        if validation_names.parse_ip(host) is not None:
            text = "must be a DNS name, not an IP address"
            field_errors.append(errors.field_invalid(f"{path}.host", host, text))
        _validate_host(host, f"{path}.host", field_errors)
    if http_rule is not None:
        if not http_rule.get("paths"):
            field_errors.append(errors.field_required(f"{path}.http.paths"))
        for number, item in enumerate(http_rule.get("paths") or ()):
            _validate_http_path(item, f"{path}.http.paths[{number}]", field_errors)


def validate_ingress_create(obj: Object) -> list[FieldError]:
    field_errors = validate_ingress(obj)
    annotations = (obj.get("metadata") or {}).get("annotations") or {}
    name = (obj.get("spec") or {}).get("ingressClassName")
    class_annotation = annotations.get("kubernetes.io/ingress.class")
    if class_annotation is not None and name is not None and class_annotation != name:
        text = "must match `ingressClassName` when both are specified"
        field_errors.append(
            errors.field_invalid("annotations.kubernetes.io/ingress.class", class_annotation, text)
        )
    return field_errors


def validate_ingress_status_update(new: Object, old: Object) -> list[FieldError]:
    def validate_status(obj: Object) -> list[FieldError]:
        field_errors: FieldErrors = []
        lb_status = (obj.get("status") or {}).get("loadBalancer") or {}
        for index, item in enumerate(lb_status.get("ingress") or ()):
            path = f"status.loadBalancer.ingress[{index}]"
            if item.get("ip"):
                common.validate_ip_address(item["ip"], f"{path}.ip", field_errors)
            common.validate_hostname(item.get("hostname"), f"{path}.hostname", field_errors)
        return field_errors

    return common.newly_introduced_errors(validate_status, new, old)


# ---- classes


def validate_ingress_class(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    spec = obj.get("spec") or {}
    controller = spec.get("controller") or ""
    if len(controller) > 250:
        field_errors.append(errors.field_too_long("spec.controller", 250))
    common.validate_domain_prefixed_path(controller, "spec.controller", field_errors)
    parameters = spec.get("parameters")
    if parameters is not None:
        _validate_typed_reference(parameters, "spec.parameters", field_errors)
        _validate_parameters_scope(parameters, "spec.parameters", field_errors)
    return field_errors


def _validate_parameters_scope(parameters: Object, path: str, field_errors: FieldErrors) -> None:
    scope, namespace = parameters.get("scope"), parameters.get("namespace")
    if scope is None:
        field_errors.append(errors.field_required(f"{path}.scope"))
    elif scope == "Namespace":
        if namespace is None:
            text = "`parameters.scope` is set to 'Namespace'"
            field_errors.append(errors.field_required(f"{path}.namespace", text))
        else:
            common.validate_dns_label(namespace, f"{path}.namespace", field_errors)
    elif scope != "Cluster":
        field_errors.append(errors.field_not_supported(f"{path}.scope", scope, ("Cluster", "Namespace")))
    elif namespace is not None:
        field_errors.append(
            errors.field_forbidden(f"{path}.namespace", "`parameters.scope` is set to 'Cluster'")
        )


def validate_ingress_class_update(new: Object, old: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    new_controller, old_controller = ((obj.get("spec") or {}).get("controller") or "" for obj in (new, old))
    common.validate_immutable(new_controller, old_controller, "spec.controller", field_errors)
    return field_errors + common.newly_introduced_errors(validate_ingress_class, new, old)
