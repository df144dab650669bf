"""Decodes settings strictly and reports all errors at once, with locations and suggestions."""

from __future__ import annotations

import datetime
import difflib
import ipaddress
import re
import typing
from collections.abc import Callable, Iterable
from typing import Annotated, Any, TypeVar

import msgspec

from kubeforge.config import families

S = TypeVar("S", bound=msgspec.Struct)
Where = Callable[[tuple[str, ...]], str]
"""Converts a key path to a location, such as `my.yml:12: all.vars.kubeforge.pod_cidr`."""

_BOOLEANS = {"true": True, "yes": True, "on": True, "1": True} | dict.fromkeys(
    ("false", "no", "off", "0"), False
)
_DURATION = re.compile(r"^(?:(\d+)d)?(?:(\d+)h)?(?:(\d+)m)?(?:(\d+)s)?$")


def nearest(name: str, choices: Iterable[str]) -> str:
    """Return ` (did you mean x?)` for the closest choice, or all of them when none is close."""
    known = sorted(choices)
    close = difflib.get_close_matches(name, known, n=1, cutoff=0.6)
    close = close or [one for one in known if name in one.split("_")][:1]
    if close:
        return f"did you mean {close[0]}?"
    return f"valid names: {', '.join(known)}"


def parse_duration(text: str) -> datetime.timedelta:
    """Read `365d`, `8760h`, `1h30m`.

    Raises: ValueError.
    """
    match = _DURATION.match(text)
    if not text or match is None:
        raise ValueError(f"{text!r} is not a duration; write it like 365d, 12h or 1h30m")
    days, hours, minutes, seconds = (int(part or 0) for part in match.groups())
    return datetime.timedelta(days=days, hours=hours, minutes=minutes, seconds=seconds)


def _hook(kind: type, value: Any) -> Any:
    if kind in (ipaddress.IPv4Network, ipaddress.IPv4Address):
        if not isinstance(value, str):
            raise ValueError(f"expected an address as text, found {value!r}")
        try:
            return kind(value)
        except ValueError as error:
            noun = (
                "an IPv4 network such as 10.244.0.0/16"
                if kind is ipaddress.IPv4Network
                else "an IPv4 address"
            )
            reason = "its host bits are set" if "host bits" in str(error) else "it does not parse"
            raise ValueError(f"{value!r} is not {noun}: {reason}") from error
    raise NotImplementedError(kind)


def _coerce(value: Any, kind: Any) -> Any:
    """Convert a value to the expected type if that does not change its text.

    Ansible treats `port: "6443"` and `port: 6443` alike. Floats do not become strings, because 1.30 would
    become 1.3.
    """
    if typing.get_origin(kind) is Annotated:
        kind = typing.get_args(kind)[0]
    if isinstance(value, dict) and typing.get_origin(kind) is dict:
        item = typing.get_args(kind)[1]
        return {_coerce(key, str): _coerce(one, item) for key, one in value.items()}
    if isinstance(value, list) and typing.get_origin(kind) is tuple:
        return [_coerce(one, typing.get_args(kind)[0]) for one in value]
    if kind is int and isinstance(value, str) and re.fullmatch(r"\s*-?\d+\s*", value):
        return int(value)
    if kind is bool and str(value).strip().lower() in _BOOLEANS:
        return _BOOLEANS[str(value).strip().lower()]
    if kind is str and type(value) is int:
        return str(value)
    return value


def _address(value: Any) -> families.Address:
    if not isinstance(value, str):
        raise ValueError(f"expected an address as text, found {value!r}")
    try:
        return ipaddress.ip_address(value)
    except ValueError as error:
        raise ValueError(f"{value!r} is not an IP address: it does not parse") from error


def _convert(value: Any, kind: Any) -> Any:
    value = _coerce(value, kind)
    if kind is datetime.timedelta:
        if not isinstance(value, str):
            raise ValueError(f"expected a duration like 365d or 12h, found {value!r}")
        return parse_duration(value)
    if kind == (families.Address | None):
        return None if value in (None, "") else _address(value)
    if kind in (ipaddress.IPv4Network, ipaddress.IPv4Address):
        return _hook(kind, value)
    if kind is families.Networks:
        return families.parse(value)
    return msgspec.convert(value, kind, dec_hook=_hook)


def _items(
    raw: Any, kind: type[msgspec.Struct], path: tuple[str, ...], where: Where, problems: list[str]
) -> tuple[msgspec.Struct, ...]:
    """Decode a list of mappings as `kind`, omitting items that lack a required key."""
    if not isinstance(raw, list):
        problems.append(f"{where(path)}: expected a list of mappings, found {kind_of(raw)}")
        return ()
    found = []
    for number, item in enumerate(raw, start=1):
        here = (*path, str(number))
        required = [field.name for field in msgspec.structs.fields(kind) if field.required]
        missing = [name for name in required if isinstance(item, dict) and name not in item]
        if missing or not isinstance(item, dict):
            problems.append(f"{where(here)}: expected a mapping with {', '.join(required)}")
            continue
        before = len(problems)
        decoded = _fields(item, kind, here, where, problems)
        if len(problems) == before or not set(required) - set(decoded):
            found.append(kind(**decoded))
    return tuple(found)


def decode(raw: Any, kind: type[S], path: tuple[str, ...], where: Where, problems: list[str]) -> S:
    """Decode a YAML mapping as `kind`. An invalid field keeps its default and adds to `problems`."""
    if raw is None:
        raw = {}
    if not isinstance(raw, dict):
        problems.append(f"{where(path)}: expected a mapping of settings, found {kind_of(raw)}")
        return kind()
    return kind(**_fields(raw, kind, path, where, problems))


def _fields(
    raw: dict[Any, Any],
    kind: type[msgspec.Struct],
    path: tuple[str, ...],
    where: Where,
    problems: list[str],
) -> dict[str, Any]:
    hints = typing.get_type_hints(kind, include_extras=True)
    values: dict[str, Any] = {}
    for key, value in raw.items():
        here = (*path, str(key))
        if key not in hints:
            problems.append(f"{where(here)}: unknown key; {nearest(str(key), hints)}")
            continue
        hint = hints[key]
        if isinstance(hint, type) and issubclass(hint, msgspec.Struct):
            values[key] = decode(value, hint, here, where, problems)
            continue
        if typing.get_origin(hint) is tuple and _is_struct(typing.get_args(hint)[0]):
            values[key] = _items(value, typing.get_args(hint)[0], here, where, problems)
            continue
        try:
            values[key] = _convert(value, hint)
        except msgspec.ValidationError as error:
            problems.append(f"{where(here)}: {_explain(error, hint, value)}")
        except ValueError as error:
            problems.append(f"{where(here)}: {error}")
    return values


def _is_struct(kind: Any) -> bool:
    return isinstance(kind, type) and issubclass(kind, msgspec.Struct)


def kind_of(value: Any) -> str:
    """Describe a value's type in YAML terms."""
    names = {
        list: "a list",
        str: "text",
        int: "a number",
        bool: "true/false",
        float: "a number",
        dict: "a mapping",
    }
    return names.get(type(value), "nothing")


def _pattern_description(hint: Any) -> str:
    """Return the description of a setting's pattern, or the pattern if it has none."""
    for one in typing.get_args(hint):
        if isinstance(one, msgspec.Meta):
            return str(one.description or one.pattern)
        if found := _pattern_description(one):
            return found
    return ""


def _choices(hint: Any) -> list[str]:
    """Return the valid values of a setting, or of its items."""
    if typing.get_origin(hint) is typing.Literal:
        return [str(one) for one in typing.get_args(hint) if one]
    return [choice for one in typing.get_args(hint) for choice in _choices(one)]


def _explain(error: msgspec.ValidationError, hint: Any, value: Any) -> str:
    """Say a decoding error in the inventory's terms, with the value found."""
    text = str(error).partition(" - at `$")[0].replace("Expected", "expected").replace("`", "")
    if typing.get_origin(hint) is typing.Literal or text.startswith("Invalid enum value "):
        found = text.partition("enum value ")[2] or repr(value)
        return f"{found} is not a valid choice; use one of: {', '.join(_choices(hint))}"
    if "matching regex" in text or (text == "expected str, got float" and _pattern_description(hint)):
        return f"{value!r} is not valid; expected {_pattern_description(hint)}"
    return text if "got" in text else f"{text}, found {value!r}"
