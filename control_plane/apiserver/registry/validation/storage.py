"""Validation of storage.k8s.io.

Source: kubernetes/kubernetes pkg/apis/storage/validation/validation.go.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from control_plane.api import errors, internal_types
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, volume_attachments
from control_plane.apiserver.registry.validation.common import Found

_MAX_PARAMETERS: Final = 512
_MAX_PARAMETERS_SIZE: Final = 256 * 1024
_MAX_NODE_ID: Final = 256
_MAX_TOKEN_SECONDS: Final = 1 << 32


attachment = volume_attachments.attachment
attachment_create = volume_attachments.attachment
attachment_update = volume_attachments.attachment_update

#: Keys of labels with their values.
Terms = frozenset[tuple[str, frozenset[str]]]


def _parameters(parameters: Mapping[str, str], path: str, found: Found, *, may_be_empty: bool) -> None:
    if len(parameters) > _MAX_PARAMETERS:
        found.append(errors.field_too_long(path, _MAX_PARAMETERS))
        return
    size = 0
    for key, value in parameters.items():
        if not key:
            found.append(errors.field_invalid(path, key, "field can not be empty."))
        size += len(key.encode()) + len(value.encode())
    if size > _MAX_PARAMETERS_SIZE:
        found.append(errors.field_too_long(path, _MAX_PARAMETERS_SIZE))
    if not parameters and not may_be_empty:
        found.append(errors.field_required(path, "must contain at least one key/value pair"))


def _provisioner(name: str, path: str, found: Found) -> None:
    if not name:
        found.append(errors.field_required(path))
    else:
        common.qualified_name(name.lower(), path, found)


# ---- classes


def storage_class(obj: Object) -> list[FieldError]:
    found: Found = []
    _provisioner(obj.get("provisioner") or "", "provisioner", found)
    _parameters(obj.get("parameters") or {}, "parameters", found, may_be_empty=True)
    common.optional_one_of(obj.get("reclaimPolicy") or None, ("Delete", "Retain"), "reclaimPolicy", found)
    choices = ("Immediate", "WaitForFirstConsumer")
    common.given_one_of(obj.get("volumeBindingMode"), choices, "volumeBindingMode", found)
    terms: set[Terms] = set()
    for index, term in enumerate(obj.get("allowedTopologies") or ()):
        path = f"allowedTopologies[{index}].matchLabelExpressions"
        chosen = _topology_term(term, path, found)
        if not chosen or chosen in terms:
            found.append(errors.field_duplicate(path, ""))
        terms.add(chosen)
    return found


def _topology_term(term: Object, path: str, found: Found) -> Terms:
    """Validates a topology term and returns it in an order-independent form."""
    chosen: dict[str, frozenset[str]] = {}
    for index, expression in enumerate(term.get("matchLabelExpressions") or ()):
        base = f"{path}[{index}]"
        key, values = expression.get("key") or "", expression.get("values") or ()
        if not values:
            found.append(errors.field_required(f"{base}.values"))
        seen: set[str] = set()
        for number, value in enumerate(values):
            if value in seen:
                found.append(errors.field_duplicate(f"{base}.values[{number}]", value))
            seen.add(value)
        common.qualified_name(key, f"{base}.key", found)
        if key in chosen:
            found.append(errors.field_duplicate(f"{base}.key", key))
        chosen[key] = frozenset(values)
    return frozenset(chosen.items())


def storage_class_update(new: Object, old: Object) -> list[FieldError]:
    found = storage_class(new)
    for field in ("parameters", "provisioner", "reclaimPolicy", "volumeBindingMode"):
        common.immutable(new.get(field) or None, old.get(field) or None, field, found)
    return found


def attributes_class(obj: Object) -> list[FieldError]:
    found: Found = []
    _provisioner(obj.get("driverName") or "", "driverName", found)
    _parameters(obj.get("parameters") or {}, "parameters", found, may_be_empty=False)
    return found


def attributes_class_update(new: Object, old: Object) -> list[FieldError]:
    found: Found = []
    for field in ("driverName", "parameters"):
        if (new.get(field) or None) != (old.get(field) or None):
            found.append(errors.field_forbidden(field, f"updates to {field} are forbidden."))
    return found + common.only_new(attributes_class, new, old)


# ---- CSI


def driver(obj: Object) -> list[FieldError]:
    found: Found = []
    spec = obj.get("spec") or {}
    # The first path is misspelt upstream as well.
    for field, path in (
        ("attachRequired", "attachedRequired"),
        ("podInfoOnMount", "podInfoOnMount"),
        ("storageCapacity", "storageCapacity"),
    ):
        if spec.get(field) is None:
            found.append(errors.field_required(f"spec.{path}"))
    choices = ("File", "None", "ReadWriteOnceWithFSType")
    common.optional_one_of(spec.get("fsGroupPolicy"), choices, "spec.fsGroupPolicy", found)
    _token_requests(spec.get("tokenRequests") or (), "spec.tokenRequests", found)
    for mode in spec.get("volumeLifecycleModes") or ():
        if mode not in ("Ephemeral", "Persistent"):
            path = "spec.volumeLifecycleModes"
            found.append(errors.field_not_supported(path, mode, ("Persistent", "Ephemeral")))
    if spec.get("seLinuxMount") is None:
        found.append(errors.field_required("spec.seLinuxMount"))
    period = spec.get("nodeAllocatableUpdatePeriodSeconds")
    if period is not None and period < 10:
        path = "spec.nodeAllocatableUpdatePeriodSeconds"
        found.append(errors.field_invalid(path, period, "must be greater than or equal to 10 seconds"))
    in_secrets = spec.get("serviceAccountTokenInSecrets")
    if in_secrets is not None and not spec.get("tokenRequests"):
        text = "serviceAccountTokenInSecrets is set but no tokenRequests are specified"
        found.append(errors.field_invalid("spec.serviceAccountTokenInSecrets", in_secrets, text))
    return found


def _token_requests(requests: list[Object] | tuple[Object, ...], path: str, found: Found) -> None:
    audiences: set[str] = set()
    for index, request in enumerate(requests):
        audience, seconds = request.get("audience") or "", request.get("expirationSeconds")
        if audience in audiences:
            found.append(errors.field_duplicate(f"{path}[{index}].audience", audience))
            continue
        audiences.add(audience)
        if seconds is None:
            continue
        where = f"{path}[{index}].expirationSeconds"
        if seconds < 600:
            text = "may not specify a duration less than 10 minutes"
            found.append(errors.field_invalid(where, seconds, text))
        elif seconds > _MAX_TOKEN_SECONDS:
            text = "may not specify a duration larger than 2^32 seconds"
            found.append(errors.field_invalid(where, seconds, text))


def driver_update(new: Object, old: Object) -> list[FieldError]:
    found = common.only_new(driver, new, old)
    spec, old_spec = new.get("spec") or {}, old.get("spec") or {}
    for field, path in (
        ("attachRequired", "attachedRequired"),
        ("volumeLifecycleModes", "volumeLifecycleModes"),
    ):
        common.immutable(spec.get(field), old_spec.get(field), f"spec.{path}", found)
    return found


def node(obj: Object) -> list[FieldError]:
    found: Found = []
    names: set[str] = set()
    for index, item in enumerate((obj.get("spec") or {}).get("drivers") or ()):
        path = f"spec.drivers[{index}]"
        name, identity = item.get("name") or "", item.get("nodeID") or ""
        common.driver_name(name, f"{path}.name", found)
        if not identity:
            found.append(errors.field_required(f"{path}.nodeID"))
        if len(identity) > _MAX_NODE_ID:
            text = f"must be {_MAX_NODE_ID} characters or less"
            found.append(errors.field_invalid(f"{path}.nodeID", identity, text))
        count = (item.get("allocatable") or {}).get("count")
        common.not_negative(count, f"{path}.allocatable.count", found)
        if name in names:
            found.append(errors.field_duplicate(f"{path}.name", name))
        names.add(name)
        keys: set[str] = set()
        for key in item.get("topologyKeys") or ():
            if not key:
                found.append(errors.field_required(path))
            if key in keys:
                found.append(errors.field_duplicate(path, key))
            keys.add(key)
            common.qualified_name(key, path, found)
    return found


def node_update(new: Object, old: Object) -> list[FieldError]:
    """Validates a CSINode update. An existing driver can only change ``allocatable``."""
    found = common.only_new(node, new, old)
    before = {item.get("name"): item for item in (old.get("spec") or {}).get("drivers") or ()}
    for item in (new.get("spec") or {}).get("drivers") or ():
        known = before.get(item.get("name"))
        if known is not None and {**known, "allocatable": None} != {**item, "allocatable": None}:
            value = {**item, "allocatable": None}
            found.append(
                internal_types.invalid("spec.drivers", "storage.CSINodeDriver", value, common.IMMUTABLE)
            )
    return found


def capacity(obj: Object) -> list[FieldError]:
    found: Found = []
    common.label_selector(obj.get("nodeTopology"), "nodeTopology", found)
    common.subdomain(obj.get("storageClassName") or "", "storageClassName", found)
    if obj.get("capacity") is not None:
        common.quantity_problem(obj["capacity"], "capacity", found)
    return found


def capacity_update(new: Object, old: Object) -> list[FieldError]:
    found = capacity(new)
    common.immutable(new.get("nodeTopology"), old.get("nodeTopology"), "nodeTopology", found, common.SELECTOR)
    common.immutable(new.get("storageClassName"), old.get("storageClassName"), "storageClassName", found)
    return found
