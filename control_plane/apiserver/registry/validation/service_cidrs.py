"""Validation of ServiceCIDRs and IPAddresses.

Source: kubernetes/kubernetes pkg/apis/networking/validation/validation.go.
"""

from control_plane.api import errors, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, endpoint_slices, ingresses, network_policies
from control_plane.apiserver.registry.validation.common import FieldErrors

validate_network_policy = network_policies.validate_network_policy
validate_ingress_create = ingresses.validate_ingress_create
validate_ingress = ingresses.validate_ingress
validate_ingress_class = ingresses.validate_ingress_class
validate_ingress_class_update = ingresses.validate_ingress_class_update
validate_endpoint_slice = endpoint_slices.validate_endpoint_slice
validate_endpoint_slice_update = endpoint_slices.validate_endpoint_slice_update


# ---- addresses and service networks


def validate_ip_address_name(name: str, prefix: bool) -> list[str]:
    """An IPAddress is named by the address in its canonical form."""
    return validation_names.is_canonical_ip(name)


def validate_ip_address(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    reference, path = (obj.get("spec") or {}).get("parentRef"), "spec.parentRef"
    if reference is None:
        field_errors.append(errors.field_required(path))
        return field_errors
    if reference.get("group"):
        common.validate_dns_subdomain(reference["group"], f"{path}.group", field_errors)
    common.validate_path_segments(reference, ("resource", "name"), path, field_errors)
    if reference.get("namespace"):
        common.validate_path_segments(reference, ("namespace",), path, field_errors)
    return field_errors


def validate_ip_address_update(new: Object, old: Object) -> list[FieldError]:
    field_errors = validate_ip_address(new)
    new_parent, old_parent = ((obj.get("spec") or {}).get("parentRef") for obj in (new, old))
    common.validate_immutable(
        new_parent, old_parent, "spec.parentRef", field_errors, "*networking.ParentReference"
    )
    return field_errors


_ONE_FAMILY = "may specify no more than one IP for each IP family, i.e 192.168.0.0/24 and 2001:db8::/64"


def validate_service_cidr(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    cidrs = (obj.get("spec") or {}).get("cidrs") or []
    if not cidrs:
        field_errors.append(errors.field_required("spec.cidrs", "at least one CIDR required"))
        return field_errors
    if len(cidrs) > 2:
        field_errors.append(errors.field_invalid("spec", obj.get("spec"), "may only hold up to 2 values"))
        return field_errors
    networks = [validation_names.parse_cidr(text) for text in cidrs]
    if len(cidrs) == 2 and len({network.version if network else 0 for network in networks}) == 1:
        field_errors.append(errors.field_invalid("spec.cidrs", cidrs, _ONE_FAMILY))
    for index, text in enumerate(cidrs):
        common.validate_canonical_cidr(text, f"spec.cidrs[{index}]", field_errors)
    return field_errors


def validate_service_cidr_update(new: Object, old: Object) -> list[FieldError]:
    """Allows only the addition of a CIDR for a second IP family."""
    cidrs, old_cidrs = ((obj.get("spec") or {}).get("cidrs") or [] for obj in (new, old))
    adds_family = (len(old_cidrs), len(cidrs)) == (1, 2)
    if len(cidrs) != len(old_cidrs) and not adds_family:
        return [errors.field_invalid("spec.cidrs", cidrs or None, common.IMMUTABLE)]
    field_errors: FieldErrors = []
    for index, (text, old_cidr) in enumerate(zip(cidrs, old_cidrs, strict=False)):
        common.validate_immutable(text, old_cidr, f"spec.cidrs[{index}]", field_errors)
    return field_errors + validate_service_cidr(new) if adds_family else field_errors
