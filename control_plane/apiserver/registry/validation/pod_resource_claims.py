"""Validation of the resource claims that pods name.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (validatePodResourceClaims).
"""

from control_plane.api import errors, internal_types
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import FieldErrors

_NO_CONTAINER = "must match the name of an entry in spec.initContainers.name or spec.containers.name"
_NOT_REQUESTED = (
    "must match the extended resource name of an entry in spec.initContainers.resources.requests or "
    "spec.containers.resources.requests"
)


def validate_pod_resource_claims(
    claims: list[Object], path: str, field_errors: FieldErrors, *, mirror: bool
) -> None:
    """Validates ``spec.resourceClaims``, which mirror pods must not use."""
    names: set[str] = set()
    for index, claim in enumerate(claims):
        if mirror:
            field_errors.append(
                errors.field_forbidden(common.WHOLE_OBJECT, "static pods do not support resource claims")
            )
        else:
            _validate_pod_resource_claim(claim, names, f"{path}[{index}]", field_errors)


def _validate_pod_resource_claim(
    claim: Object, names: set[str], path: str, field_errors: FieldErrors
) -> None:
    name = claim.get("name") or ""
    claim_name, template = claim.get("resourceClaimName"), claim.get("resourceClaimTemplateName")
    if not name:
        field_errors.append(errors.field_required(f"{path}.name"))
    elif name in names:
        field_errors.append(errors.field_duplicate(f"{path}.name", name))
    else:
        common.validate_dns_label(name, f"{path}.name", field_errors)
        names.add(name)
    internal_value = internal_types.to_internal_type("core.PodResourceClaim", claim)
    if claim_name is not None and template is not None:
        text = "at most one of `resourceClaimName` or `resourceClaimTemplateName` may be specified"
        field_errors.append(errors.field_invalid(path, internal_value, text))
    if claim_name is None and template is None:
        text = "must specify one of: `resourceClaimName`, `resourceClaimTemplateName`"
        field_errors.append(errors.field_invalid(path, internal_value, text))
    for field, value in (("resourceClaimName", claim_name), ("resourceClaimTemplateName", template)):
        if value is not None:
            common.validate_dns_subdomain(value, f"{path}.{field}", field_errors)


def validate_extended_claim_status(
    status: Object | None, spec: Object, path: str, field_errors: FieldErrors
) -> None:
    """Validates the mapping from containers' extended resources to the scheduler's ResourceClaim.

    Source: validatePodExtendedResourceClaimStatus.
    """
    if status is None:
        return
    containers = {
        container.get("name"): container
        for field in ("initContainers", "containers")
        for container in spec.get(field) or ()
    }
    mappings = status.get("requestMappings") or ()
    if not mappings:
        text = "at least one request mapping is required"
        field_errors.append(errors.field_required(f"{path}.requestMappings", text))
    seen: set[tuple[str, ...]] = set()
    for index, mapping in enumerate(mappings):
        item_path = f"{path}.requestMappings[{index}]"
        fields = ("containerName", "resourceName", "requestName")
        key = name, resource, request = tuple(str(mapping.get(field) or "") for field in fields)
        container = containers.get(name)
        if container is None:
            field_errors.append(errors.field_invalid(f"{item_path}.containerName", name, _NO_CONTAINER))
        elif resource not in ((container.get("resources") or {}).get("requests") or ()):
            field_errors.append(errors.field_invalid(f"{item_path}.resourceName", resource, _NOT_REQUESTED))
        common.validate_dns_label(request, f"{path}.requestName", field_errors)
        if key in seen:
            field_errors += [
                errors.field_duplicate(f"{item_path}.{field}", value)
                for field, value in zip(fields, key, strict=True)
            ]
        seen.add(key)
    if status.get("resourceClaimName"):
        common.validate_dns_subdomain(status["resourceClaimName"], f"{path}.resourceClaimName", field_errors)
    else:
        field_errors.append(errors.field_required(f"{path}.resourceClaimName"))
