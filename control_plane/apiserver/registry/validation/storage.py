"""Validation of storage.k8s.io.

Source: kubernetes/kubernetes pkg/apis/storage/validation/validation.go.
"""

from collections.abc import Mapping
from typing import Final

from control_plane.api import errors, internal_types
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, volume_attachments
from control_plane.apiserver.registry.validation.common import FieldErrors

_MAX_PARAMETERS: Final = 512
_MAX_PARAMETERS_SIZE: Final = 256 * 1024
_MAX_NODE_ID: Final = 256
_MAX_TOKEN_SECONDS: Final = 1 << 32


validate_attachment = volume_attachments.validate_volume_attachment
validate_attachment_create = volume_attachments.validate_volume_attachment
validate_attachment_update = volume_attachments.validate_volume_attachment_update

#: Keys of labels with their values.
type Terms = frozenset[tuple[str, frozenset[str]]]


def _validate_parameters(
    parameters: Mapping[str, str], path: str, field_errors: FieldErrors, *, may_be_empty: bool
) -> None:
    if len(parameters) > _MAX_PARAMETERS:
        field_errors.append(errors.field_too_long(path, _MAX_PARAMETERS))
        return
    size = 0
    for key, value in parameters.items():
        if not key:
            field_errors.append(errors.field_invalid(path, key, "field can not be empty."))
        size += len(key.encode()) + len(value.encode())
    if size > _MAX_PARAMETERS_SIZE:
        field_errors.append(errors.field_too_long(path, _MAX_PARAMETERS_SIZE))
    if not parameters and not may_be_empty:
        field_errors.append(errors.field_required(path, "must contain at least one key/value pair"))


def _validate_provisioner(name: str, path: str, field_errors: FieldErrors) -> None:
    if not name:
        field_errors.append(errors.field_required(path))
    else:
        common.validate_qualified_name(name.lower(), path, field_errors)


# ---- classes


def validate_storage_class(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    _validate_provisioner(obj.get("provisioner") or "", "provisioner", field_errors)
    _validate_parameters(obj.get("parameters") or {}, "parameters", field_errors, may_be_empty=True)
    common.validate_optional_enum(
        obj.get("reclaimPolicy") or None, ("Delete", "Retain"), "reclaimPolicy", field_errors
    )
    choices = ("Immediate", "WaitForFirstConsumer")
    common.validate_enum(obj.get("volumeBindingMode"), choices, "volumeBindingMode", field_errors)
    terms: set[Terms] = set()
    for index, term in enumerate(obj.get("allowedTopologies") or ()):
        path = f"allowedTopologies[{index}].matchLabelExpressions"
        normalized_term = _validate_topology_term(term, path, field_errors)
        if not normalized_term or normalized_term in terms:
            field_errors.append(errors.field_duplicate(path, ""))
        terms.add(normalized_term)
    return field_errors


def _validate_topology_term(term: Object, path: str, field_errors: FieldErrors) -> Terms:
    """Validates a topology term and returns it in an order-independent form."""
    values_by_key: dict[str, frozenset[str]] = {}
    for index, expression in enumerate(term.get("matchLabelExpressions") or ()):
        item_path = f"{path}[{index}]"
        key, values = expression.get("key") or "", expression.get("values") or ()
        if not values:
            field_errors.append(errors.field_required(f"{item_path}.values"))
        seen: set[str] = set()
        for number, value in enumerate(values):
            if value in seen:
                field_errors.append(errors.field_duplicate(f"{item_path}.values[{number}]", value))
            seen.add(value)
        common.validate_qualified_name(key, f"{item_path}.key", field_errors)
        if key in values_by_key:
            field_errors.append(errors.field_duplicate(f"{item_path}.key", key))
        values_by_key[key] = frozenset(values)
    return frozenset(values_by_key.items())


def validate_storage_class_update(new: Object, old: Object) -> list[FieldError]:
    field_errors = validate_storage_class(new)
    for field in ("parameters", "provisioner", "reclaimPolicy", "volumeBindingMode"):
        common.validate_immutable(new.get(field) or None, old.get(field) or None, field, field_errors)
    return field_errors


def validate_attributes_class(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    _validate_provisioner(obj.get("driverName") or "", "driverName", field_errors)
    _validate_parameters(obj.get("parameters") or {}, "parameters", field_errors, may_be_empty=False)
    return field_errors


def validate_attributes_class_update(new: Object, old: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    for field in ("driverName", "parameters"):
        if (new.get(field) or None) != (old.get(field) or None):
            field_errors.append(errors.field_forbidden(field, f"updates to {field} are forbidden."))
    return field_errors + common.newly_introduced_errors(validate_attributes_class, new, old)


# ---- CSI


def validate_csi_driver(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    spec = obj.get("spec") or {}
    # The first path is misspelt upstream as well.
    for field, path in (
        ("attachRequired", "attachedRequired"),
        ("podInfoOnMount", "podInfoOnMount"),
        ("storageCapacity", "storageCapacity"),
    ):
        if spec.get(field) is None:
            field_errors.append(errors.field_required(f"spec.{path}"))
    choices = ("File", "None", "ReadWriteOnceWithFSType")
    common.validate_optional_enum(spec.get("fsGroupPolicy"), choices, "spec.fsGroupPolicy", field_errors)
    _validate_token_requests(spec.get("tokenRequests") or (), "spec.tokenRequests", field_errors)
    for mode in spec.get("volumeLifecycleModes") or ():
        if mode not in ("Ephemeral", "Persistent"):
            path = "spec.volumeLifecycleModes"
            field_errors.append(errors.field_not_supported(path, mode, ("Persistent", "Ephemeral")))
    if spec.get("seLinuxMount") is None:
        field_errors.append(errors.field_required("spec.seLinuxMount"))
    period = spec.get("nodeAllocatableUpdatePeriodSeconds")
    if period is not None and period < 10:
        path = "spec.nodeAllocatableUpdatePeriodSeconds"
        field_errors.append(errors.field_invalid(path, period, "must be greater than or equal to 10 seconds"))
    token_in_secrets = spec.get("serviceAccountTokenInSecrets")
    if token_in_secrets is not None and not spec.get("tokenRequests"):
        text = "serviceAccountTokenInSecrets is set but no tokenRequests are specified"
        field_errors.append(errors.field_invalid("spec.serviceAccountTokenInSecrets", token_in_secrets, text))
    return field_errors


def _validate_token_requests(
    requests: list[Object] | tuple[Object, ...], path: str, field_errors: FieldErrors
) -> None:
    audiences: set[str] = set()
    for index, request in enumerate(requests):
        audience, seconds = request.get("audience") or "", request.get("expirationSeconds")
        if audience in audiences:
            field_errors.append(errors.field_duplicate(f"{path}[{index}].audience", audience))
            continue
        audiences.add(audience)
        if seconds is None:
            continue
        field_path = f"{path}[{index}].expirationSeconds"
        if seconds < 600:
            text = "may not specify a duration less than 10 minutes"
            field_errors.append(errors.field_invalid(field_path, seconds, text))
        elif seconds > _MAX_TOKEN_SECONDS:
            text = "may not specify a duration larger than 2^32 seconds"
            field_errors.append(errors.field_invalid(field_path, seconds, text))


def validate_csi_driver_update(new: Object, old: Object) -> list[FieldError]:
    field_errors = common.newly_introduced_errors(validate_csi_driver, new, old)
    spec, old_spec = new.get("spec") or {}, old.get("spec") or {}
    for field, path in (
        ("attachRequired", "attachedRequired"),
        ("volumeLifecycleModes", "volumeLifecycleModes"),
    ):
        common.validate_immutable(spec.get(field), old_spec.get(field), f"spec.{path}", field_errors)
    return field_errors


def validate_csi_node(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    names: set[str] = set()
    for index, item in enumerate((obj.get("spec") or {}).get("drivers") or ()):
        path = f"spec.drivers[{index}]"
        name, identity = item.get("name") or "", item.get("nodeID") or ""
        common.validate_driver_name(name, f"{path}.name", field_errors)
        if not identity:
            field_errors.append(errors.field_required(f"{path}.nodeID"))
        if len(identity) > _MAX_NODE_ID:
            text = f"must be {_MAX_NODE_ID} characters or less"
            field_errors.append(errors.field_invalid(f"{path}.nodeID", identity, text))
        count = (item.get("allocatable") or {}).get("count")
        common.validate_non_negative(count, f"{path}.allocatable.count", field_errors)
        if name in names:
            field_errors.append(errors.field_duplicate(f"{path}.name", name))
        names.add(name)
        keys: set[str] = set()
        for key in item.get("topologyKeys") or ():
            if not key:
                field_errors.append(errors.field_required(path))
            if key in keys:
                field_errors.append(errors.field_duplicate(path, key))
            keys.add(key)
            common.validate_qualified_name(key, path, field_errors)
    return field_errors


def validate_csi_node_update(new: Object, old: Object) -> list[FieldError]:
    """Validates a CSINode update. An existing driver can only change ``allocatable``."""
    field_errors = common.newly_introduced_errors(validate_csi_node, new, old)
    old_drivers = {item.get("name"): item for item in (old.get("spec") or {}).get("drivers") or ()}
    for item in (new.get("spec") or {}).get("drivers") or ():
        old_driver = old_drivers.get(item.get("name"))
        if old_driver is not None and {**old_driver, "allocatable": None} != {**item, "allocatable": None}:
            value = {**item, "allocatable": None}
            field_errors.append(
                internal_types.field_invalid("spec.drivers", "storage.CSINodeDriver", value, common.IMMUTABLE)
            )
    return field_errors


def validate_csi_storage_capacity(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    common.validate_label_selector(obj.get("nodeTopology"), "nodeTopology", field_errors)
    common.validate_dns_subdomain(obj.get("storageClassName") or "", "storageClassName", field_errors)
    if obj.get("capacity") is not None:
        common.validate_non_negative_quantity(obj["capacity"], "capacity", field_errors)
    return field_errors


def validate_csi_storage_capacity_update(new: Object, old: Object) -> list[FieldError]:
    field_errors = validate_csi_storage_capacity(new)
    common.validate_immutable(
        new.get("nodeTopology"), old.get("nodeTopology"), "nodeTopology", field_errors, common.SELECTOR
    )
    common.validate_immutable(
        new.get("storageClassName"), old.get("storageClassName"), "storageClassName", field_errors
    )
    return field_errors
