"""Validation of ResourceClaims, ResourceClaimTemplates and DeviceClasses.

Source: kubernetes/kubernetes pkg/apis/resource/validation/validation.go.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Any, Final

import msgspec

from control_plane.api import errors, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, objectmeta
from control_plane.apiserver.registry.validation.common import Found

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

Check = Callable[[Any, str, Found], None]


def each(items: Iterable[Any] | None, most: int, check: Check, path: str, found: Found) -> None:
    """Checks a list's length and each of its items."""
    every = list(items or ())
    if len(every) > most:
        found.append(errors.field_too_many(path, len(every), most))
        return
    for index, item in enumerate(every):
        check(item, f"{path}[{index}]", found)


def unique(items: Iterable[str], path: str, found: Found) -> None:
    seen: set[str] = set()
    for index, name in enumerate(items):
        if name in seen:
            found.append(errors.field_duplicate(f"{path}[{index}]", name))
        seen.add(name)


# ---- names


def pool_name(name: str, path: str, found: Found, lead: str = "") -> None:
    """Validates a pool name. ``lead`` prefixes a segment's error and can contain its index."""
    if not name:
        found.append(errors.field_required(path))
        return
    if len(name) > _MAX_POOL_NAME:
        found.append(errors.field_too_long(path, _MAX_POOL_NAME))
    for index, part in enumerate(name.split("/")):
        for message in common.dns_subdomain_problems(part):
            found.append(errors.field_invalid(path, part, lead.format(index) + message))


def attribute_name(name: str, path: str, found: Found) -> None:
    """Validates ``domain/identifier``, or a bare identifier in the driver's domain."""
    domain, slash, identifier = name.partition("/")
    if not slash:
        _identifier(name, path, found)
        return
    if "/" in identifier:  # Upstream does not check this case.
        return
    if domain:
        common.driver_name(domain, path, found)
    else:
        found.append(errors.field_invalid(path, "", "the domain must not be empty"))
    if identifier:
        _identifier(identifier, path, found)
    else:
        found.append(errors.field_invalid(path, "", "the name must not be empty"))


def _full_name(name: str, path: str, found: Found) -> None:
    """Validates a fully qualified attribute name, as constraints require."""
    domain, slash, identifier = name.partition("/")
    if not slash:
        _identifier(name, path, found)
        text = "a fully qualified name must be a domain and a name separated by a slash"
        found.append(errors.field_invalid(path, name, text))
        return
    if "/" in identifier:
        return
    if not domain:
        found.append(errors.field_invalid(path, "", "prefix must not be empty"))
    else:
        if len(domain.encode()) > _MAX_DOMAIN:
            found.append(errors.field_too_long(path, _MAX_DOMAIN))
        for message in common.dns_subdomain_problems(domain):
            found.append(errors.field_invalid(path, domain, f"prefix: {message}"))
    if identifier:
        _identifier(identifier, path, found)
    else:
        found.append(errors.field_invalid(path, "", "name must not be empty"))


def _identifier(text: str, path: str, found: Found) -> None:
    if len(text.encode()) > _MAX_IDENTIFIER:
        found.append(errors.field_too_long(path, _MAX_IDENTIFIER))
    for message in validation_names.is_c_identifier(text):
        found.append(errors.field_invalid(path, text, message))


# ---- claims


def claim_spec(spec: Object, path: str, found: Found) -> None:
    devices, base = spec.get("devices") or {}, f"{path}.devices"
    requests = devices.get("requests") or ()
    if _expressions(requests) > _MAX_EXPRESSIONS:
        text = f"the selectors' expressions may have {_MAX_EXPRESSIONS} bytes together"
        found.append(errors.field_forbidden(f"{base}.requests", text))
        return
    _named(requests, _MAX_REQUESTS, _request, f"{base}.requests", found)
    names = {item.get("name") or "" for item in requests}
    for item in requests:
        names |= {f"{item.get('name')}/{sub.get('name')}" for sub in item.get("firstAvailable") or ()}

    def constraint(item: Object, where: str, found: Found) -> None:
        request_names(item.get("requests") or (), names, f"{where}.requests", found)
        given = [field for field in ("matchAttribute", "distinctAttribute") if item.get(field) is not None]
        if not given:
            found.append(errors.field_required(where, _ONE_ATTRIBUTE))
        for field in given:
            _full_name(item[field], f"{where}.{field}", found)

    def config(item: Object, where: str, found: Found) -> None:
        request_names(item.get("requests") or (), names, f"{where}.requests", found)
        configuration(item, where, found)

    each(devices.get("constraints"), _MAX_CONSTRAINTS, constraint, f"{base}.constraints", found)
    each(devices.get("config"), _MAX_CONFIGS, config, f"{base}.config", found)


def _expressions(requests: Iterable[Object]) -> int:
    """How many bytes the requests' selectors have."""
    asked = [one for item in requests for one in (item.get("exactly"), *(item.get("firstAvailable") or ()))]
    selectors = [selector for one in asked if one for selector in one.get("selectors") or ()]
    return sum(len(((one.get("cel") or {}).get("expression") or "").encode()) for one in selectors)


#: Upstream uses this message even if neither field is set.
_ONE_ATTRIBUTE: Final = (
    'exactly one of "matchAttribute" or "distinctAttribute" is required, but multiple fields are set'
)
_KNOWN_REQUEST: Final = (
    "must be the name of a request in the claim or the name of a request and a subrequest separated by '/'"
)


def _named(items: Sequence[Object], most: int, check: Check, path: str, found: Found) -> None:
    """A list whose items have different names."""
    each(items, most, check, path, found)
    if len(items) <= most:
        unique((item.get("name") or "" for item in items), path, found)


def request_names(items: Iterable[str], known: Collection[str], path: str, found: Found) -> None:
    every = list(items)
    each(
        every, _MAX_REQUESTS, lambda name, where, found: known_request(name, known, where, found), path, found
    )
    if len(every) <= _MAX_REQUESTS:
        unique(every, path, found)


def known_request(name: str, known: Collection[str], path: str, found: Found) -> None:
    parts = name.split("/")
    if len(parts) <= 2:
        for part in parts:
            common.label(part, path, found)
    if name not in known:
        found.append(errors.field_invalid(path, name, _KNOWN_REQUEST))


def _request(request: Object, path: str, found: Found) -> None:
    common.label(request.get("name") or "", f"{path}.name", found)
    exact, alternatives = request.get("exactly"), request.get("firstAvailable")
    text = "exactly one of `exactly` or `firstAvailable` is required"
    if exact is None and not alternatives:
        found.append(errors.field_required(path, text))
    elif exact is not None and alternatives:
        found.append(errors.field_invalid(path, None, f"{text}, but multiple fields are set"))
    elif alternatives:
        _named(alternatives, _MAX_ALTERNATIVES, _alternative, f"{path}.firstAvailable", found)
    elif exact is not None:
        _exact(exact, f"{path}.exactly", found)


def _alternative(request: Object, path: str, found: Found) -> None:
    common.label(request.get("name") or "", f"{path}.name", found)
    _exact(request, path, found)


def _exact(request: Object, path: str, found: Found) -> None:
    name = request.get("deviceClassName") or ""
    if not name:
        found.append(errors.field_required(f"{path}.deviceClassName"))
    else:
        common.subdomain(name, f"{path}.deviceClassName", found)
    each(request.get("selectors"), _MAX_SELECTORS, _selector, f"{path}.selectors", found)
    mode, count = request.get("allocationMode"), request.get("count") or 0
    if mode == "All":
        if count:
            text = "must not be specified when allocationMode is 'All'"
            found.append(errors.field_invalid(f"{path}.count", count, text))
    elif mode == "ExactCount":
        if count <= 0:
            found.append(errors.field_invalid(f"{path}.count", count, "must be greater than zero"))
    else:
        found.append(errors.field_not_supported(f"{path}.allocationMode", mode or "", ("All", "ExactCount")))
    for index, item in enumerate(request.get("tolerations") or ()):
        toleration(item, f"{path}.tolerations[{index}]", found)


def toleration(item: Object, where: str, found: Found) -> None:
    operator, key, value = item.get("operator") or "", item.get("key") or "", item.get("value") or ""
    if key:
        common.qualified_name(key, f"{where}.key", found)
    if operator == "Exists":
        if value:
            text = "must be empty for operator `Exists`"
            found.append(errors.field_invalid(f"{where}.value", value, text))
    elif operator == "Equal":
        for message in validation_names.is_label_value(value):
            found.append(errors.field_invalid(f"{where}.value", value, message))
    elif operator:
        found.append(errors.field_not_supported(f"{where}.operator", operator, ("Equal", "Exists")))
    else:
        found.append(errors.field_required(f"{where}.operator"))
    effect = item.get("effect")
    if effect and effect not in EFFECTS:
        found.append(errors.field_not_supported(f"{where}.effect", effect, EFFECTS))


def _selector(selector: Object, path: str, found: Found) -> None:
    cel = selector.get("cel")
    if cel is None:
        found.append(errors.field_required(f"{path}.cel"))
        return
    expression = cel.get("expression") or ""
    if len(expression.encode()) > _MAX_EXPRESSION:
        found.append(errors.field_too_long(f"{path}.cel.expression", _MAX_EXPRESSION))
    else:
        _expression(expression, f"{path}.cel.expression", found)


def _expression(source: str, path: str, found: Found) -> None:
    from control_plane.lib.cel import devices
    from control_plane.lib.cel.errors import CompileError

    try:
        devices.compile_selector(source)
    except CompileError as error:
        found.append(errors.field_invalid(path, source, str(error)))
    except devices.TooComplex:
        found.append(errors.field_forbidden(path, "too complex, exceeds cost limit"))


def configuration(item: Object, path: str, found: Found) -> None:
    opaque = item.get("opaque")
    if opaque is None:
        found.append(errors.field_required(f"{path}.opaque"))
        return
    common.declared_driver_name(opaque.get("driver") or "", f"{path}.opaque.driver", found)
    json_object(opaque.get("parameters"), MAX_PARAMETERS, f"{path}.opaque.parameters", found)


def json_object(value: Any, most: int, path: str, found: Found) -> None:
    """Validates an opaque JSON object of at most ``most`` bytes."""
    if value is None:
        found.append(errors.field_required(path))
    elif len(msgspec.json.encode(value)) > most:
        found.append(errors.field_too_long(path, most))
    elif not isinstance(value, dict):
        found.append(errors.field_invalid(path, "<value omitted>", "must be a valid JSON object"))


def claim(obj: Object) -> list[FieldError]:
    found: Found = []
    claim_spec(obj.get("spec") or {}, "spec", found)
    return found


def claim_update(new: Object, old: Object) -> list[FieldError]:
    found: Found = []
    common.immutable(new.get("spec"), old.get("spec"), "spec", found, "resource.ResourceClaimSpec")
    return found


def claim_template(obj: Object) -> list[FieldError]:
    found: Found = []
    objectmeta.template_metadata((obj.get("spec") or {}).get("metadata") or {}, "spec.metadata", found)
    claim_spec((obj.get("spec") or {}).get("spec") or {}, "spec.spec", found)
    return found


def claim_template_update(new: Object, old: Object) -> list[FieldError]:
    found = claim_template(new)
    common.immutable(new.get("spec"), old.get("spec"), "spec", found, "resource.ResourceClaimTemplateSpec")
    return found


# ---- classes


def device_class(obj: Object) -> list[FieldError]:
    found: Found = []
    spec = obj.get("spec") or {}
    each(spec.get("selectors"), _MAX_SELECTORS, _selector, "spec.selectors", found)
    each(spec.get("config"), _MAX_CONFIGS, configuration, "spec.config", found)
    if spec.get("extendedResourceName") is not None:
        _extended_resource(spec["extendedResourceName"], "spec.extendedResourceName", found)
    return found


def _extended_resource(name: str, path: str, found: Found) -> None:
    """Validates the extended resource name of a DeviceClass."""
    if "/" not in name:
        text = "a name must be a domain-prefixed path, such as 'example.com/my-prop'"
        found.append(errors.field_invalid(path, name, text))
    elif "kubernetes.io/" in name:
        found.append(errors.field_invalid(path, name, 'must not have "kubernetes.io/" domain'))
    if name.startswith("requests."):
        found.append(errors.field_invalid(path, name, 'must not have "requests." prefix'))
    for message in common.qualified_name_problems(f"requests.{name}"):
        found.append(errors.field_invalid(path, name, message))
