"""Validation of a Service's cluster IPs and IP families, including dual-stack transitions.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (ValidateServiceClusterIPsRelatedFields,
validateUpgradeDowngradeClusterIPs, validateUpgradeDowngradeIPFamilies).
"""

from typing import Any, Final

from control_plane.api import errors, validation_names
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import FieldErrors

_FAMILIES: Final = ("IPv4", "IPv6")
_FAMILY_POLICIES: Final = ("PreferDualStack", "RequireDualStack", "SingleStack")
IMMUTABLE_MESSAGE: Final = "may not change once set"


def cluster_ips(spec: Object) -> list[str]:
    """Returns ``clusterIPs``, or ``clusterIP`` for clients that set only that."""
    cluster_ip = spec.get("clusterIP")
    return spec.get("clusterIPs") or ([cluster_ip] if cluster_ip else [])


def is_headless(spec: Object) -> bool:
    return cluster_ips(spec) == ["None"]


def validate_cluster_ips(spec: Object, field_errors: FieldErrors) -> None:
    if spec.get("type") == "ExternalName":
        return
    addresses, cluster_ip = cluster_ips(spec), spec.get("clusterIP") or ""
    if cluster_ip and addresses[0] != cluster_ip:
        text = "first value must match `clusterIP`"
        field_errors.append(errors.field_invalid("spec.clusterIPs", addresses, text))
    elif addresses and not cluster_ip:
        text = "must be empty when `clusterIP` is not specified"
        field_errors.append(errors.field_invalid("spec.clusterIPs", addresses, text))
    families = spec.get("ipFamilies") or []
    seen: set[str] = set()
    for index, family in enumerate(families):
        if family not in _FAMILIES:
            field_errors.append(errors.field_not_supported(f"spec.ipFamilies[{index}]", family, _FAMILIES))
        if family in seen:
            field_errors.append(errors.field_duplicate(f"spec.ipFamilies[{index}]", family))
        seen.add(family)
    common.validate_optional_enum(
        spec.get("ipFamilyPolicy"), _FAMILY_POLICIES, "spec.ipFamilyPolicy", field_errors
    )
    if _validate_ip_syntax(addresses, field_errors) and not is_headless(spec):
        _validate_ips_match_families(addresses, families, field_errors)


def _validate_ip_syntax(addresses: list[str], field_errors: FieldErrors) -> bool:
    """Validates the IPs' syntax, and returns False if further checks would only add noise."""
    old_error_count = len(field_errors)
    for index, text in enumerate(addresses):
        if index or text != "None":
            common.validate_ip_address(text, f"spec.clusterIPs[{index}]", field_errors)
        elif len(addresses) > 1:
            message = "'None' must be the first and only value"
            field_errors.append(errors.field_invalid("spec.clusterIPs", addresses, message))
    is_valid = len(field_errors) == old_error_count
    if len(addresses) > 2:
        field_errors.append(
            errors.field_invalid("spec.clusterIPs", addresses, "may only hold up to 2 values")
        )
    return is_valid


def _validate_ips_match_families(
    addresses: list[str], families: list[str], field_errors: FieldErrors
) -> None:
    versions = []
    for text in addresses:
        parsed_ip = validation_names.parse_ip(text)
        versions.append(f"IPv{parsed_ip.version}" if parsed_ip else "")
    if len(versions) > 1 and len(set(versions)) == 1:
        text = "may specify no more than one IP for each IP family"
        field_errors.append(errors.field_invalid("spec.clusterIPs", addresses, text))
    for index, (version, family) in enumerate(zip(versions, families, strict=False)):
        if version != family and family in _FAMILIES:
            text = f"expected an {family} value as indicated by `ipFamilies[{index}]`"
            field_errors.append(errors.field_invalid(f"spec.clusterIPs[{index}]", addresses[index], text))


def validate_cluster_ips_update(new: Object, old: Object, field_errors: FieldErrors) -> None:
    """Rejects changes to cluster IPs, except for adding or removing the secondary one."""
    if "ExternalName" in (new.get("type"), old.get("type")):
        return
    headless_flags = is_headless(new), is_headless(old)
    if not all(headless_flags):
        new_ips = cluster_ips(new)
        _validate_dual_stack_transition("clusterIP", new_ips, cluster_ips(old), new_ips, new, field_errors)
    if not any(headless_flags):
        families = new.get("ipFamilies") or []
        _validate_dual_stack_transition(
            "ipFamily", families, old.get("ipFamilies") or [], cluster_ips(new), new, field_errors
        )


def _validate_dual_stack_transition(
    field_name: str,
    new: list[str],
    old: list[str],
    addresses: list[str],
    spec: Object,
    field_errors: FieldErrors,
) -> None:
    path = {"clusterIP": "spec.clusterIPs", "ipFamily": "spec.ipFamilies"}[field_name]

    def add_error(index: int, value: Any, text: str) -> None:
        field_errors.append(errors.field_invalid(f"{path}[{index}]", value, text))

    if len(new) == len(old):
        for index, (new_value, old_value) in enumerate(zip(new, old, strict=True)):
            if new_value != old_value:
                add_error(index if field_name == "clusterIP" else 0, new, IMMUTABLE_MESSAGE)
        return
    if len(new) < len(old) and not addresses:
        add_error(0, new or None, f"primary {field_name} can not be unset")
    if new and old and new[0] != old[0]:
        add_error(0, addresses, IMMUTABLE_MESSAGE)
    if len(new) == 1 < len(old) and spec.get("ipFamilyPolicy") != "SingleStack":
        text = f"must be set to 'SingleStack' when releasing the secondary {field_name}"
        field_errors.append(errors.field_invalid("spec.ipFamilyPolicy", spec.get("ipFamilyPolicy"), text))
