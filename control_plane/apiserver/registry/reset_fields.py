"""The fields that a resource or subresource ignores on writes, and so grants no ownership of.

Source: GetResetFields and GetResetFieldsFilter of the strategies in kubernetes/kubernetes pkg/registry,
apiextensions-apiserver pkg/registry.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from control_plane.api import scheme
from control_plane.api.structured import fieldset
from control_plane.api.structured.fieldset import LEAF, FieldSet

type Filter = Callable[[FieldSet], FieldSet]

_ANY: Final = "*"
_STATUS: Final[FieldSet] = {"f:status": LEAF}
_SPEC: Final[FieldSet] = {"f:spec": LEAF}
_SPEC_AND_METADATA: Final[FieldSet] = {"f:metadata": LEAF, "f:spec": LEAF}

_EXCLUDED: Final[dict[tuple[str, str, str], FieldSet]] = {
    ("", "pods", "status"): {
        "f:metadata": {"f:deletionTimestamp": LEAF, "f:ownerReferences": LEAF},
        "f:spec": LEAF,
    },
    ("", "namespaces", "finalize"): _STATUS,
    ("apps", "deployments", "status"): {"f:metadata": {"f:labels": LEAF}, "f:spec": LEAF},
    ("admissionregistration.k8s.io", "validatingadmissionpolicies", "status"): _SPEC_AND_METADATA,
    ("apiregistration.k8s.io", "apiservices", "status"): _SPEC_AND_METADATA,
    ("certificates.k8s.io", "podcertificaterequests", "status"): _SPEC_AND_METADATA,
    ("flowcontrol.apiserver.k8s.io", "flowschemas", "status"): _SPEC_AND_METADATA,
    ("flowcontrol.apiserver.k8s.io", "prioritylevelconfigurations", "status"): _SPEC_AND_METADATA,
    ("networking.k8s.io", "servicecidrs", "status"): _SPEC_AND_METADATA,
    ("resource.k8s.io", "devicetaintrules", "status"): _SPEC_AND_METADATA,
    ("resource.k8s.io", "resourceclaims", "status"): _SPEC_AND_METADATA,
    ("scheduling.k8s.io", "podgroups", "status"): _SPEC_AND_METADATA,
    ("storagemigration.k8s.io", "storageversionmigrations", "status"): _SPEC_AND_METADATA,
    ("storage.k8s.io", "csinodes", "status"): _SPEC_AND_METADATA,
    ("storage.k8s.io", "volumeattachments", "status"): _SPEC_AND_METADATA,
    ("certificates.k8s.io", "certificatesigningrequests", ""): {"f:spec": LEAF, "f:status": LEAF},
    ("certificates.k8s.io", "certificatesigningrequests", "status"): {
        "f:spec": LEAF,
        "f:status": {"f:conditions": LEAF},
    },
    ("certificates.k8s.io", "certificatesigningrequests", "approval"): {
        "f:spec": LEAF,
        "f:status": {"f:certificate": LEAF},
    },
}
_BUILT_IN_RESOURCES: Final = frozenset(
    (resource.group, resource.resource) for resource in (*scheme.RESOURCES, *scheme.BETA_ONLY_RESOURCES)
)
_RESIZE_FIELDS: Final[FieldSet] = {_ANY: {"f:resources": LEAF, "f:resizePolicy": LEAF}}
_INCLUDED: Final[dict[tuple[str, str, str], FieldSet]] = {
    ("", "pods", "ephemeralcontainers"): {"f:spec": {"f:ephemeralContainers": LEAF}},
    ("", "pods", "resize"): {"f:spec": {"f:containers": _RESIZE_FIELDS, "f:initContainers": _RESIZE_FIELDS}},
}


def reset_fields_filter(group: str, resource: str, subresource: str, has_status: bool) -> Filter | None:
    """Returns a filter that removes the ignored fields from a set, or None if there are none.

    By default a resource writes no status, and its subresource ``status`` writes no spec. That of a custom
    resource writes no metadata either.
    """
    key = (group, resource, subresource)
    included_fields = _INCLUDED.get(key)
    if included_fields is not None:
        return partial(_include_only_fields, included_fields)
    excluded_fields = _EXCLUDED.get(key)
    if excluded_fields is None and not subresource and has_status:
        excluded_fields = _STATUS
    elif excluded_fields is None and subresource == "status":
        excluded_fields = _SPEC if (group, resource) in _BUILT_IN_RESOURCES else _SPEC_AND_METADATA
    return None if excluded_fields is None else partial(_exclude_fields, excluded_fields)


def _exclude_fields(excluded_fields: FieldSet, fields: FieldSet) -> FieldSet:
    return fieldset.recursive_difference(fields, excluded_fields) if fields else fields


def _include_only_fields(pattern: FieldSet, fields: FieldSet) -> FieldSet:
    """Keeps the fields that match the pattern, with their ancestors and descendants."""
    result: dict[str, Any] = {}
    for element, node in fields.items():
        subpattern = pattern.get(element, pattern.get(_ANY))
        if subpattern is None:
            continue
        if not subpattern or not node:
            result[element] = node
            continue
        included_fields = _include_only_fields(
            subpattern, {name: child for name, child in node.items() if name != "."}
        )
        if "." in node:
            included_fields = {".": LEAF, **included_fields} if included_fields else LEAF
        elif not included_fields:
            continue
        result[element] = included_fields
    return result
