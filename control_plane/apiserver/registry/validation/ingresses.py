"""Validation of ingresses and their classes.

Source: kubernetes/kubernetes pkg/apis/networking/validation/validation.go (ValidateIngressSpec,
ValidateIngressClass).
"""

from __future__ import annotations

from typing import Final

from control_plane.api import errors, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import Found


def _reference(reference: Object, path: str, found: Found) -> None:
    """Validates a typed object reference."""
    if reference.get("apiGroup") is not None:
        common.subdomain(reference["apiGroup"], f"{path}.apiGroup", found)
    common.path_segments(reference, ("kind", "name"), path, found)


def _backend(backend: Object, path: str, found: Found) -> None:
    service, resource = backend.get("service"), backend.get("resource")
    if resource is not None and service is not None:
        found.append(errors.field_invalid(path, "", "cannot set both resource and service backends"))
    elif resource is not None:
        _reference(resource, f"{path}.resource", found)
    elif service is not None:
        _service(service, path, found)
    else:
        found.append(errors.field_invalid(path, "", "resource or service backend is required"))


def _service(service: Object, path: str, found: Found) -> None:
    name, port = service.get("name") or "", service.get("port") or {}
    if not name:
        found.append(errors.field_required(f"{path}.service.name"))
    else:
        common.label(name, f"{path}.service.name", found)
    base = f"{path}.service.port"
    if port.get("name") and port.get("number"):
        found.append(errors.field_invalid(path, "", "cannot set both port name & port number"))
    elif port.get("name"):
        common.port_number_or_name(port["name"], f"{base}.name", found)
    elif port.get("number"):
        common.port_number_or_name(port["number"], f"{base}.number", found)
    else:
        found.append(errors.field_required(path, "port name or number is required"))


def _host(host: str, path: str, found: Found) -> None:
    wild = "*" in host
    check = validation_names.is_wildcard_dns1123_subdomain if wild else validation_names.is_dns1123_subdomain
    for message in check(host):
        found.append(errors.field_invalid(path, host, message))


_BAD_PATH_PARTS: Final = ("//", "/./", "/../", "%2f", "%2F")
_PATH_TYPES: Final = ("Exact", "ImplementationSpecific", "Prefix")


def _path(item: Object, path: str, found: Found) -> None:
    kind, text = item.get("pathType"), item.get("path") or ""
    if kind is None:
        found.append(errors.field_required(f"{path}.pathType", "pathType must be specified"))
        return
    strict = kind in ("Exact", "Prefix")
    if kind not in _PATH_TYPES:
        found.append(errors.field_not_supported(f"{path}.pathType", kind, _PATH_TYPES))
    elif (strict or text) and not text.startswith("/"):
        found.append(errors.field_invalid(f"{path}.path", text, "must be an absolute path"))
    if strict:
        for part in _BAD_PATH_PARTS:
            if part in text:
                found.append(errors.field_invalid(f"{path}.path", text, f"must not contain '{part}'"))
        for part in ("/..", "/."):
            if text.endswith(part):
                found.append(errors.field_invalid(f"{path}.path", text, f"cannot end with '{part}'"))
    _backend(item.get("backend") or {}, f"{path}.backend", found)


def ingress(obj: Object) -> list[FieldError]:
    found: Found = []
    spec = obj.get("spec") or {}
    if not spec.get("rules") and spec.get("defaultBackend") is None:
        text = "either `defaultBackend` or `rules` must be specified"
        found.append(errors.field_invalid("spec", spec.get("rules"), text))
    if spec.get("defaultBackend") is not None:
        _backend(spec["defaultBackend"], "spec.defaultBackend", found)
    for index, rule in enumerate(spec.get("rules") or ()):
        _rule(rule, f"spec.rules[{index}]", found)
    for index, tls in enumerate(spec.get("tls") or ()):
        for number, host in enumerate(tls.get("hosts") or ()):
            _host(host, f"spec.tls[{index}].hosts[{number}]", found)
        if tls.get("secretName"):
            common.subdomain(tls["secretName"], f"spec.tls[{index}].secretName", found)
    if spec.get("ingressClassName") is not None:
        common.subdomain(spec["ingressClassName"], "spec.ingressClassName", found)
    return found


def _rule(rule: Object, path: str, found: Found) -> None:
    host, http = rule.get("host"), rule.get("http")
    if host:
        if validation_names.parse_ip(host) is not None:
            text = "must be a DNS name, not an IP address"
            found.append(errors.field_invalid(f"{path}.host", host, text))
        _host(host, f"{path}.host", found)
    if http is not None:
        if not http.get("paths"):
            found.append(errors.field_required(f"{path}.http.paths"))
        for number, item in enumerate(http.get("paths") or ()):
            _path(item, f"{path}.http.paths[{number}]", found)


def ingress_create(obj: Object) -> list[FieldError]:
    found = ingress(obj)
    annotations = (obj.get("metadata") or {}).get("annotations") or {}
    name = (obj.get("spec") or {}).get("ingressClassName")
    old = annotations.get("kubernetes.io/ingress.class")
    if old is not None and name is not None and old != name:
        text = "must match `ingressClassName` when both are specified"
        found.append(errors.field_invalid("annotations.kubernetes.io/ingress.class", old, text))
    return found


def ingress_status_update(new: Object, old: Object) -> list[FieldError]:
    def check(obj: Object) -> list[FieldError]:
        found: Found = []
        balancer = (obj.get("status") or {}).get("loadBalancer") or {}
        for index, item in enumerate(balancer.get("ingress") or ()):
            path = f"status.loadBalancer.ingress[{index}]"
            if item.get("ip"):
                common.ip_address(item["ip"], f"{path}.ip", found)
            common.host_name(item.get("hostname"), f"{path}.hostname", found)
        return found

    return common.only_new(check, new, old)


# ---- classes


def ingress_class(obj: Object) -> list[FieldError]:
    found: Found = []
    spec = obj.get("spec") or {}
    controller = spec.get("controller") or ""
    if len(controller) > 250:
        found.append(errors.field_too_long("spec.controller", 250))
    common.domain_prefixed_path(controller, "spec.controller", found)
    parameters = spec.get("parameters")
    if parameters is not None:
        _reference(parameters, "spec.parameters", found)
        _scope(parameters, "spec.parameters", found)
    return found


def _scope(parameters: Object, path: str, found: Found) -> None:
    scope, namespace = parameters.get("scope"), parameters.get("namespace")
    if scope is None:
        found.append(errors.field_required(f"{path}.scope"))
    elif scope == "Namespace":
        if namespace is None:
            text = "`parameters.scope` is set to 'Namespace'"
            found.append(errors.field_required(f"{path}.namespace", text))
        else:
            common.label(namespace, f"{path}.namespace", found)
    elif scope != "Cluster":
        found.append(errors.field_not_supported(f"{path}.scope", scope, ("Cluster", "Namespace")))
    elif namespace is not None:
        found.append(errors.field_forbidden(f"{path}.namespace", "`parameters.scope` is set to 'Cluster'"))


def ingress_class_update(new: Object, old: Object) -> list[FieldError]:
    found: Found = []
    after, before = ((obj.get("spec") or {}).get("controller") or "" for obj in (new, old))
    common.immutable(after, before, "spec.controller", found)
    return found + common.only_new(ingress_class, new, old)
