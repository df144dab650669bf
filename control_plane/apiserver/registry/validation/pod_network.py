"""Validation of a pod's hostname, DNS settings and host ports.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (validatePodDNSConfig,
validatePodHostNetworkDeps, validatePodHostName).
"""

from typing import Final

from control_plane.api import errors, validation_names
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import FieldErrors

_DNS_POLICIES: Final = ("ClusterFirstWithHostNet", "ClusterFirst", "Default", "None")


def validate_host_ports(spec: Object, path: str, found: FieldErrors, *, template: bool) -> None:
    """Requires host ports to equal container ports with ``hostNetwork``. Templates may omit them."""
    if not spec.get("hostNetwork"):
        return
    for number, container in enumerate(spec.get("containers") or ()):
        for index, port in enumerate(container.get("ports") or ()):
            host = port.get("hostPort") or 0
            if host != (port.get("containerPort") or 0) and not (template and not host):
                text = "must match `containerPort` when `hostNetwork` is true"
                field_path = f"{path}.containers[{number}].ports[{index}].hostPort"
                found.append(errors.field_invalid(field_path, host, text))


def validate_dns_policy(spec: Object, path: str, found: FieldErrors) -> None:
    policy = spec.get("dnsPolicy")
    if policy not in _DNS_POLICIES:
        common.validate_required_enum(policy, _DNS_POLICIES, f"{path}.dnsPolicy", found)


def validate_dns_config(spec: Object, path: str, found: FieldErrors) -> None:
    config, config_path = spec.get("dnsConfig"), f"{path}.dnsConfig"
    if spec.get("dnsPolicy") == "None":
        if config is None:
            text = "must provide `dnsConfig` when `dnsPolicy` is None"
            found.append(errors.field_required(config_path, text))
            return
        if not config.get("nameservers"):
            text = "must provide at least one DNS nameserver when `dnsPolicy` is None"
            found.append(errors.field_required(f"{config_path}.nameservers", text))
            return
    if not config:
        return
    servers = config.get("nameservers") or ()
    if len(servers) > 3:
        text = "must not have more than 3 nameservers"
        found.append(errors.field_invalid(f"{config_path}.nameservers", servers, text))
    for index, server in enumerate(servers):
        common.validate_ip_address(server, f"{config_path}.nameservers[{index}]", found)
    _validate_dns_searches(config.get("searches") or (), f"{config_path}.searches", found)
    for index, option in enumerate(config.get("options") or ()):
        if not option.get("name"):
            found.append(errors.field_required(f"{config_path}.options[{index}]", "must not be empty"))


def _validate_dns_searches(
    searches: list[str] | tuple[str, ...], path: str, field_errors: FieldErrors
) -> None:
    if len(searches) > 32:
        field_errors.append(errors.field_invalid(path, searches, "must not have more than 32 search paths"))
    if len(" ".join(searches)) > 2048:
        text = "must not have more than 2048 characters (including spaces) in the search list"
        field_errors.append(errors.field_invalid(path, searches, text))
    for index, search_domain in enumerate(searches):
        name = search_domain.removesuffix(".")
        for message in (
            validation_names.is_dns1123_subdomain_with_underscore(name) if search_domain != "." else ()
        ):
            field_errors.append(errors.field_invalid(f"{path}[{index}]", name, message))


def validate_host_name_override(spec: Object, path: str, found: FieldErrors) -> None:
    name = spec.get("hostnameOverride")
    if name is None:
        return
    field_path = f"{path}.hostnameOverride"
    for field in ("setHostnameAsFQDN", "hostNetwork"):
        if spec.get(field):
            found.append(errors.field_forbidden(field_path, f"may not be specified when {field} is true"))
    if len(name) > 64:
        found.append(errors.field_too_long(field_path, 64))
    common.validate_dns_subdomain(name, field_path, found)
