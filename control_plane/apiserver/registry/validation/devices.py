"""Validation of ResourceClaims, ResourceClaimTemplates and DeviceClasses.

Source: kubernetes/kubernetes pkg/apis/resource/validation/validation.go.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Any, Final

import msgspec

from control_plane.api import errors, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, objectmeta
from control_plane.apiserver.registry.validation.common import FieldErrors
lazy from control_plane.lib.cel import devices
lazy from control_plane.lib.cel.errors import CompileError

_MAX_REQUESTS: Final = 32
_MAX_SELECTORS: Final = 32
_MAX_CONSTRAINTS: Final = 32
_MAX_CONFIGS: Final = 32
_MAX_ALTERNATIVES: Final = 8
_MAX_IDENTIFIER: Final = 32
_MAX_DOMAIN: Final = 63
_MAX_POOL_NAME: Final = 253
_MAX_EXPRESSION: Final = 10 * 1024
MAX_PARAMETERS: Final = 10 * 1024
_MAX_EXPRESSIONS: Final = 64 * 1024
"""The total size of a claim's CEL selectors.

Unprivileged users can write claims, and compiling takes a second per 120 kB. Upstream is faster and accepts
10 MB.
"""
MAX_TAINTS: Final = 16

EFFECTS: Final = ("NoExecute", "NoSchedule", "None")

type Check = Callable[[Any, str, FieldErrors], None]


def validate_list_items(
    items: Iterable[Any] | None, max_items: int, check: Check, path: str, field_errors: FieldErrors
) -> None:
    """Checks a list's length and each of its items."""
    item_list = list(items or ())
    if len(item_list) > max_items:
        field_errors.append(errors.field_too_many(path, len(item_list), max_items))
        return
    for index, item in enumerate(item_list):
        check(item, f"{path}[{index}]", field_errors)


def validate_unique_items(items: Iterable[str], path: str, field_errors: FieldErrors) -> None:
    seen: set[str] = set()
    for index, name in enumerate(items):
        if name in seen:
            field_errors.append(errors.field_duplicate(f"{path}[{index}]", name))
        seen.add(name)


# ---- names


def validate_pool_name(name: str, path: str, field_errors: FieldErrors, prefix: str = "") -> None:
    """Validates a pool name. ``prefix`` starts a segment's error and can contain its index."""
    if not name:
        field_errors.append(errors.field_required(path))
        return
    if len(name) > _MAX_POOL_NAME:
        field_errors.append(errors.field_too_long(path, _MAX_POOL_NAME))
    for index, segment in enumerate(name.split("/")):
        for message in common.dns_subdomain_problems(segment):
            field_errors.append(errors.field_invalid(path, segment, prefix.format(index) + message))


def validate_attribute_name(name: str, path: str, field_errors: FieldErrors) -> None:
    """Validates ``domain/identifier``, or a bare identifier in the driver's domain."""
    domain, slash, identifier = name.partition("/")
    if not slash:
        _validate_identifier(name, path, field_errors)
        return
    if "/" in identifier:  # Upstream does not check this case.
        return
    if domain:
        common.validate_driver_name(domain, path, field_errors)
    else:
        field_errors.append(errors.field_invalid(path, "", "the domain must not be empty"))
    if identifier:
        _validate_identifier(identifier, path, field_errors)
    else:
        field_errors.append(errors.field_invalid(path, "", "the name must not be empty"))


def _validate_fully_qualified_name(name: str, path: str, field_errors: FieldErrors) -> None:
    """Validates a fully qualified attribute name, as constraints require."""
    domain, slash, identifier = name.partition("/")
    if not slash:
        _validate_identifier(name, path, field_errors)
        text = "a fully qualified name must be a domain and a name separated by a slash"
        field_errors.append(errors.field_invalid(path, name, text))
        return
    if "/" in identifier:
        return
    if not domain:
        field_errors.append(errors.field_invalid(path, "", "prefix must not be empty"))
    else:
        if len(domain.encode()) > _MAX_DOMAIN:
            field_errors.append(errors.field_too_long(path, _MAX_DOMAIN))
        for message in common.dns_subdomain_problems(domain):
            field_errors.append(errors.field_invalid(path, domain, f"prefix: {message}"))
    if identifier:
        _validate_identifier(identifier, path, field_errors)
    else:
        field_errors.append(errors.field_invalid(path, "", "name must not be empty"))


def _validate_identifier(text: str, path: str, field_errors: FieldErrors) -> None:
    if len(text.encode()) > _MAX_IDENTIFIER:
        field_errors.append(errors.field_too_long(path, _MAX_IDENTIFIER))
    for message in validation_names.is_c_identifier(text):
        field_errors.append(errors.field_invalid(path, text, message))


# ---- claims


def validate_resource_claim_spec(spec: Object, path: str, field_errors: FieldErrors) -> None:
    devices, devices_path = spec.get("devices") or {}, f"{path}.devices"
    requests = devices.get("requests") or ()
    if _total_selector_bytes(requests) > _MAX_EXPRESSIONS:
        text = f"the selectors' expressions may have {_MAX_EXPRESSIONS} bytes together"
        field_errors.append(errors.field_forbidden(f"{devices_path}.requests", text))
        return
    _validate_named_list(
        requests, _MAX_REQUESTS, _validate_device_request, f"{devices_path}.requests", field_errors
    )
    names = {item.get("name") or "" for item in requests}
    for item in requests:
        names |= {
            f"{item.get('name')}/{subrequest.get('name')}" for subrequest in item.get("firstAvailable") or ()
        }

    def validate_constraint(item: Object, item_path: str, field_errors: FieldErrors) -> None:
        validate_request_names(item.get("requests") or (), names, f"{item_path}.requests", field_errors)
        set_fields = [
            field for field in ("matchAttribute", "distinctAttribute") if item.get(field) is not None
        ]
        if not set_fields:
            field_errors.append(errors.field_required(item_path, _ONE_ATTRIBUTE))
        for field in set_fields:
            _validate_fully_qualified_name(item[field], f"{item_path}.{field}", field_errors)

    def validate_claim_config(item: Object, item_path: str, field_errors: FieldErrors) -> None:
        validate_request_names(item.get("requests") or (), names, f"{item_path}.requests", field_errors)
        validate_device_configuration(item, item_path, field_errors)

    validate_list_items(
        devices.get("constraints"),
        _MAX_CONSTRAINTS,
        validate_constraint,
        f"{devices_path}.constraints",
        field_errors,
    )
    validate_list_items(
        devices.get("config"), _MAX_CONFIGS, validate_claim_config, f"{devices_path}.config", field_errors
    )


def _total_selector_bytes(requests: Iterable[Object]) -> int:
    """How many bytes the requests' selectors have."""
    all_requests = [
        entry for item in requests for entry in (item.get("exactly"), *(item.get("firstAvailable") or ()))
    ]
    selectors = [selector for entry in all_requests if entry for selector in entry.get("selectors") or ()]
    return sum(len(((selector.get("cel") or {}).get("expression") or "").encode()) for selector in selectors)


#: Upstream uses this message even if neither field is set.
_ONE_ATTRIBUTE: Final = (
    'exactly one of "matchAttribute" or "distinctAttribute" is required, but multiple fields are set'
)
_KNOWN_REQUEST: Final = (
    "must be the name of a request in the claim or the name of a request and a subrequest separated by '/'"
)


def _validate_named_list(
    items: Sequence[Object], max_items: int, check: Check, path: str, field_errors: FieldErrors
) -> None:
    """A list whose items have different names."""
    validate_list_items(items, max_items, check, path, field_errors)
    if len(items) <= max_items:
        validate_unique_items((item.get("name") or "" for item in items), path, field_errors)


def validate_request_names(
    items: Iterable[str], valid_names: Collection[str], path: str, field_errors: FieldErrors
) -> None:
    item_list = list(items)
    validate_list_items(
        item_list,
        _MAX_REQUESTS,
        lambda name, item_path, field_errors: validate_request_name_ref(
            name, valid_names, item_path, field_errors
        ),
        path,
        field_errors,
    )
    if len(item_list) <= _MAX_REQUESTS:
        validate_unique_items(item_list, path, field_errors)


def validate_request_name_ref(
    name: str, valid_names: Collection[str], path: str, field_errors: FieldErrors
) -> None:
    parts = name.split("/")
    if len(parts) <= 2:
        for segment in parts:
            common.validate_dns_label(segment, path, field_errors)
    if name not in valid_names:
        field_errors.append(errors.field_invalid(path, name, _KNOWN_REQUEST))


def _validate_device_request(request: Object, path: str, field_errors: FieldErrors) -> None:
    common.validate_dns_label(request.get("name") or "", f"{path}.name", field_errors)
    exact_request, alternatives = request.get("exactly"), request.get("firstAvailable")
    text = "exactly one of `exactly` or `firstAvailable` is required"
    if exact_request is None and not alternatives:
        field_errors.append(errors.field_required(path, text))
    elif exact_request is not None and alternatives:
        field_errors.append(errors.field_invalid(path, None, f"{text}, but multiple fields are set"))
    elif alternatives:
        _validate_named_list(
            alternatives, _MAX_ALTERNATIVES, _validate_subrequest, f"{path}.firstAvailable", field_errors
        )
    elif exact_request is not None:
        _validate_exact_request(exact_request, f"{path}.exactly", field_errors)


def _validate_subrequest(request: Object, path: str, field_errors: FieldErrors) -> None:
    common.validate_dns_label(request.get("name") or "", f"{path}.name", field_errors)
    _validate_exact_request(request, path, field_errors)


def _validate_exact_request(request: Object, path: str, field_errors: FieldErrors) -> None:
    name = request.get("deviceClassName") or ""
    if not name:
        field_errors.append(errors.field_required(f"{path}.deviceClassName"))
    else:
        common.validate_dns_subdomain(name, f"{path}.deviceClassName", field_errors)
    validate_list_items(
        request.get("selectors"), _MAX_SELECTORS, _validate_device_selector, f"{path}.selectors", field_errors
    )
    mode, count = request.get("allocationMode"), request.get("count") or 0
    if mode == "All":
        if count:
            text = "must not be specified when allocationMode is 'All'"
            field_errors.append(errors.field_invalid(f"{path}.count", count, text))
    elif mode == "ExactCount":
        if count <= 0:
            field_errors.append(errors.field_invalid(f"{path}.count", count, "must be greater than zero"))
    else:
        field_errors.append(
            errors.field_not_supported(f"{path}.allocationMode", mode or "", ("All", "ExactCount"))
        )
    for index, item in enumerate(request.get("tolerations") or ()):
        validate_toleration(item, f"{path}.tolerations[{index}]", field_errors)


def validate_toleration(item: Object, path: str, field_errors: FieldErrors) -> None:
    operator, key, value = item.get("operator") or "", item.get("key") or "", item.get("value") or ""
    if key:
        common.validate_qualified_name(key, f"{path}.key", field_errors)
    if operator == "Exists":
        if value:
            text = "must be empty for operator `Exists`"
            field_errors.append(errors.field_invalid(f"{path}.value", value, text))
    elif operator == "Equal":
        for message in validation_names.is_label_value(value):
            field_errors.append(errors.field_invalid(f"{path}.value", value, message))
    elif operator:
        field_errors.append(errors.field_not_supported(f"{path}.operator", operator, ("Equal", "Exists")))
    else:
        field_errors.append(errors.field_required(f"{path}.operator"))
    effect = item.get("effect")
    if effect and effect not in EFFECTS:
        field_errors.append(errors.field_not_supported(f"{path}.effect", effect, EFFECTS))


def _validate_device_selector(selector: Object, path: str, field_errors: FieldErrors) -> None:
    cel = selector.get("cel")
    if cel is None:
        field_errors.append(errors.field_required(f"{path}.cel"))
        return
    expression = cel.get("expression") or ""
    if len(expression.encode()) > _MAX_EXPRESSION:
        field_errors.append(errors.field_too_long(f"{path}.cel.expression", _MAX_EXPRESSION))
    else:
        _validate_cel_expression(expression, f"{path}.cel.expression", field_errors)


def _validate_cel_expression(source: str, path: str, field_errors: FieldErrors) -> None:
    try:
        devices.compile_selector(source)
    except CompileError as error:
        field_errors.append(errors.field_invalid(path, source, str(error)))
    except devices.TooComplex:
        field_errors.append(errors.field_forbidden(path, "too complex, exceeds cost limit"))


def validate_device_configuration(item: Object, path: str, field_errors: FieldErrors) -> None:
    opaque = item.get("opaque")
    if opaque is None:
        field_errors.append(errors.field_required(f"{path}.opaque"))
        return
    common.validate_driver_name_declarative(opaque.get("driver") or "", f"{path}.opaque.driver", field_errors)
    validate_json_object(opaque.get("parameters"), MAX_PARAMETERS, f"{path}.opaque.parameters", field_errors)


def validate_json_object(value: Any, max_bytes: int, path: str, field_errors: FieldErrors) -> None:
    """Validates an opaque JSON object of at most ``max_bytes`` bytes."""
    if value is None:
        field_errors.append(errors.field_required(path))
    elif len(msgspec.json.encode(value)) > max_bytes:
        field_errors.append(errors.field_too_long(path, max_bytes))
    elif not isinstance(value, dict):
        field_errors.append(errors.field_invalid(path, "<value omitted>", "must be a valid JSON object"))


def validate_resource_claim(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    validate_resource_claim_spec(obj.get("spec") or {}, "spec", field_errors)
    return field_errors


def validate_resource_claim_update(new: Object, old: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    common.validate_immutable(
        new.get("spec"), old.get("spec"), "spec", field_errors, "resource.ResourceClaimSpec"
    )
    return field_errors


def validate_resource_claim_template(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    objectmeta.validate_template_metadata(
        (obj.get("spec") or {}).get("metadata") or {}, "spec.metadata", field_errors
    )
    validate_resource_claim_spec((obj.get("spec") or {}).get("spec") or {}, "spec.spec", field_errors)
    return field_errors


def validate_resource_claim_template_update(new: Object, old: Object) -> list[FieldError]:
    field_errors = validate_resource_claim_template(new)
    common.validate_immutable(
        new.get("spec"), old.get("spec"), "spec", field_errors, "resource.ResourceClaimTemplateSpec"
    )
    return field_errors


# ---- classes


def validate_device_class(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    spec = obj.get("spec") or {}
    validate_list_items(
        spec.get("selectors"), _MAX_SELECTORS, _validate_device_selector, "spec.selectors", field_errors
    )
    validate_list_items(
        spec.get("config"), _MAX_CONFIGS, validate_device_configuration, "spec.config", field_errors
    )
    if spec.get("extendedResourceName") is not None:
        _validate_extended_resource_name(
            spec["extendedResourceName"], "spec.extendedResourceName", field_errors
        )
    return field_errors


def _validate_extended_resource_name(name: str, path: str, field_errors: FieldErrors) -> None:
    """Validates the extended resource name of a DeviceClass."""
    if "/" not in name:
        text = "a name must be a domain-prefixed path, such as 'example.com/my-prop'"
        field_errors.append(errors.field_invalid(path, name, text))
    elif "kubernetes.io/" in name:
        field_errors.append(errors.field_invalid(path, name, 'must not have "kubernetes.io/" domain'))
    if name.startswith("requests."):
        field_errors.append(errors.field_invalid(path, name, 'must not have "requests." prefix'))
    for message in common.qualified_name_problems(f"requests.{name}"):
        field_errors.append(errors.field_invalid(path, name, message))
