"""Validation of ServiceCIDRs and IPAddresses.

Source: kubernetes/kubernetes pkg/apis/networking/validation/validation.go.
"""

from __future__ import annotations

from control_plane.api import errors, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, endpoint_slices, ingresses, network_policies
from control_plane.apiserver.registry.validation.common import Found

network_policy = network_policies.network_policy
ingress_create = ingresses.ingress_create
ingress = ingresses.ingress
ingress_class = ingresses.ingress_class
ingress_class_update = ingresses.ingress_class_update
endpoint_slice = endpoint_slices.endpoint_slice
endpoint_slice_update = endpoint_slices.endpoint_slice_update


# ---- addresses and service networks


def ip_name(name: str, prefix: bool) -> list[str]:
    """An IPAddress is named by the address in its canonical form."""
    return validation_names.is_canonical_ip(name)


def ip_address(obj: Object) -> list[FieldError]:
    found: Found = []
    reference, path = (obj.get("spec") or {}).get("parentRef"), "spec.parentRef"
    if reference is None:
        found.append(errors.field_required(path))
        return found
    if reference.get("group"):
        common.subdomain(reference["group"], f"{path}.group", found)
    common.path_segments(reference, ("resource", "name"), path, found)
    if reference.get("namespace"):
        common.path_segments(reference, ("namespace",), path, found)
    return found


def ip_address_update(new: Object, old: Object) -> list[FieldError]:
    found = ip_address(new)
    after, before = ((obj.get("spec") or {}).get("parentRef") for obj in (new, old))
    common.immutable(after, before, "spec.parentRef", found, "*networking.ParentReference")
    return found


_ONE_FAMILY = "may specify no more than one IP for each IP family, i.e 192.168.0.0/24 and 2001:db8::/64"


def service_cidr(obj: Object) -> list[FieldError]:
    found: Found = []
    cidrs = (obj.get("spec") or {}).get("cidrs") or []
    if not cidrs:
        found.append(errors.field_required("spec.cidrs", "at least one CIDR required"))
        return found
    if len(cidrs) > 2:
        found.append(errors.field_invalid("spec", obj.get("spec"), "may only hold up to 2 values"))
        return found
    networks = [validation_names.parse_cidr(text) for text in cidrs]
    if len(cidrs) == 2 and len({network.version if network else 0 for network in networks}) == 1:
        found.append(errors.field_invalid("spec.cidrs", cidrs, _ONE_FAMILY))
    for index, text in enumerate(cidrs):
        common.canonical_cidr(text, f"spec.cidrs[{index}]", found)
    return found


def service_cidr_update(new: Object, old: Object) -> list[FieldError]:
    """Allows only the addition of a CIDR for a second IP family."""
    cidrs, before = ((obj.get("spec") or {}).get("cidrs") or [] for obj in (new, old))
    second = (len(before), len(cidrs)) == (1, 2)
    if len(cidrs) != len(before) and not second:
        return [errors.field_invalid("spec.cidrs", cidrs or None, common.IMMUTABLE)]
    found: Found = []
    for index, (text, known) in enumerate(zip(cidrs, before, strict=False)):
        common.immutable(text, known, f"spec.cidrs[{index}]", found)
    return found + service_cidr(new) if second else found
