"""Infers a Service's IP families from its spec and the cluster's configuration.

Source: kubernetes/kubernetes pkg/registry/core/service/storage/alloc.go (initIPFamilyFields).
"""

from collections.abc import Sequence

from control_plane.api import errors, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object

_OTHER_FAMILY = {"IPv4": "IPv6", "IPv6": "IPv4"}
_POLICY_PATH = "spec.ipFamilyPolicy"


def init_ip_families(spec: Object, old_spec: Object | None, configured: Sequence[str]) -> list[FieldError]:
    """Sets ``ipFamilyPolicy`` and ``ipFamilies`` in place. ``configured`` has the primary family first."""
    if spec.get("type") == "ExternalName":
        return []
    if old_spec is not None and _is_unchanged_prefer_dual_stack(spec, old_spec):
        return []
    is_headless = spec.get("clusterIP") == "None"
    bare_headless = is_headless and not spec.get("selector")
    if spec.get("ipFamilyPolicy") is None:
        if old_spec is not None and old_spec.get("ipFamilyPolicy"):
            spec["ipFamilyPolicy"] = old_spec["ipFamilyPolicy"]
        else:
            spec["ipFamilyPolicy"] = "RequireDualStack" if bare_headless else "SingleStack"
    policy = spec["ipFamilyPolicy"]
    field_errors: list[FieldError] = []
    if old_spec is not None:
        _downgrade_to_single_stack(spec, old_spec, policy, field_errors)
    addresses, families = spec.get("clusterIPs") or [], list(spec.get("ipFamilies") or [])
    if policy == "SingleStack":
        text = "must be 'RequireDualStack' or 'PreferDualStack' when multiple {} are specified"
        if len(addresses) == 2:
            field_errors.append(errors.field_invalid(_POLICY_PATH, policy, text.format("cluster IPs")))
        if len(families) == 2:
            field_errors.append(errors.field_invalid(_POLICY_PATH, policy, text.format("IP families")))
    for index, text in enumerate(addresses):
        address = validation_names.parse_ip(text)
        if address is None or index < len(families):
            continue
        family = f"IPv{address.version}"
        if family not in configured:
            message = f"{family} is not configured on this cluster"
            field_errors.append(errors.field_invalid(f"spec.clusterIPs[{index}]", addresses, message))
        else:
            families.append(family)
    if field_errors:
        return field_errors
    if bare_headless:
        families = families or [configured[0]]
        if len(families) < 2 and policy != "SingleStack" and families[0] in _OTHER_FAMILY:
            families.append(_OTHER_FAMILY[families[0]])
        spec["ipFamilies"] = families
        return []
    if policy == "RequireDualStack" and len(configured) < 2:
        message = "this cluster is not configured for dual-stack services"
        field_errors.append(errors.field_invalid(_POLICY_PATH, policy, message))
    for index, family in enumerate(families):
        if family not in configured:
            message = "not configured on this cluster"
            field_errors.append(errors.field_invalid(f"spec.ipFamilies[{index}]", family, message))
    families = families or [configured[0]]
    if policy != "SingleStack" and len(families) == 1 and len(configured) == 2 and not field_errors:
        families.append(_OTHER_FAMILY[families[0]])
    spec["ipFamilies"] = families
    return field_errors


def _is_unchanged_prefer_dual_stack(spec: Object, old_spec: Object) -> bool:
    """Whether a PreferDualStack Service is unchanged, and so ignores changes of the cluster's families."""
    compared_fields = ("type", "ipFamilyPolicy", "ipFamilies", "clusterIPs")
    return spec.get("ipFamilyPolicy") == "PreferDualStack" and all(
        spec.get(field) == old_spec.get(field) for field in compared_fields
    )


def _downgrade_to_single_stack(
    spec: Object, old_spec: Object, policy: str, field_errors: list[FieldError]
) -> None:
    """Handles a downgrade from dual-stack, which requires the SingleStack policy."""
    for field, description in (("clusterIPs", "cluster IP"), ("ipFamilies", "IP family")):
        new, old = spec.get(field) or [], old_spec.get(field) or []
        if policy == "SingleStack":
            if new == old and len(new) > 1:
                spec[field] = new[:1]
        elif new and len(new) < len(old):
            text = f"must be 'SingleStack' to release the secondary {description}"
            field_errors.append(errors.field_invalid(_POLICY_PATH, policy, text))
