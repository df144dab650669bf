"""Decodes the lists of tolerations in annotations of pods and namespaces, as Go's ``encoding/json`` does."""

from typing import Any, Final

from control_plane.api import jsontext, typecheck
from control_plane.api.meta import Object

POD_ANNOTATION: Final = "scheduler.alpha.kubernetes.io/tolerations"
_FIELDS: Final = {
    "key": "string",
    "operator": "core.TolerationOperator",
    "value": "string",
    "effect": "core.TaintEffect",
    "tolerationSeconds": "int64",
}
_NAMES: Final = {name.casefold(): name for name in _FIELDS}


def decode(text: str, *, reject_unknown_keys: bool = False) -> list[Object]:
    """Returns the tolerations without their empty fields.

    Raises: ValueError with Go's message.
    """
    items = jsontext.decode_leniently(text.encode(errors="replace"))
    if items is not None and not isinstance(items, list):
        raise ValueError(typecheck.unmarshal_error(items, "[]core.Toleration"))
    return [_decode_toleration({} if item is None else item, reject_unknown_keys) for item in items or ()]


def _decode_toleration(item: Any, reject_unknown_keys: bool) -> Object:
    if not isinstance(item, dict):
        raise ValueError(typecheck.unmarshal_error(item, "core.Toleration"))
    fields: Object = {}
    for key, value in item.items():
        name = _NAMES.get(key.casefold())
        if name is None and reject_unknown_keys:
            raise ValueError(f'json: unknown field "{key}"')
        if name is None or value is None:
            continue
        go_type = _FIELDS[name]
        is_int64 = type(value) is int and -(2**63) <= value < 2**63
        if not (is_int64 if go_type == "int64" else isinstance(value, str)):
            field = f"Toleration.{name[0].upper()}{name[1:]}"
            raise ValueError(typecheck.unmarshal_error(value, go_type, field))
        fields[name] = value
    return {name: value for name, value in fields.items() if value != ""}
