"""Decodes settings strictly and reports all errors at once, with locations and suggestions."""

import datetime
import difflib
import functools
import ipaddress
import re
import typing
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Annotated, Any

import msgspec

from kubeforge.config import backups, families, misplaced_keys

LocateKey = Callable[[tuple[str, ...]], str]
"""Converts a key path to a location, such as `my.yml:12: all.vars.kubeforge.pod_cidr`."""

_BOOLEANS = {"true": True, "yes": True, "on": True, "1": True} | dict.fromkeys(
    ("false", "no", "off", "0"), False
)
_DURATION = re.compile(r"^(?:(\d+)d)?(?:(\d+)h)?(?:(\d+)m)?(?:(\d+)s)?$")


def did_you_mean(name: str, choices: Iterable[str]) -> str:
    """Return ` (did you mean x?)` for the closest choice, or all of them when none is close."""
    options = sorted(choices)
    close_matches = difflib.get_close_matches(name, options, n=1, cutoff=0.6)
    close_matches = close_matches or [option for option in options if name in option.split("_")][:1]
    if close_matches:
        return f"did you mean {close_matches[0]}?"
    return f"valid names: {', '.join(options)}"


def parse_duration(text: str) -> datetime.timedelta:
    """Read `365d`, `8760h`, `1h30m`.

    Raises: ValueError.
    """
    match = _DURATION.match(text)
    if not text or match is None:
        raise ValueError(f"{text!r} is not a duration; write it like 365d, 12h or 1h30m")
    days, hours, minutes, seconds = (int(digits or 0) for digits in match.groups())
    return datetime.timedelta(days=days, hours=hours, minutes=minutes, seconds=seconds)


def _decode_ip_types(target_type: type, value: Any) -> Any:
    if target_type in (ipaddress.IPv4Network, ipaddress.IPv4Address):
        if not isinstance(value, str):
            raise ValueError(f"expected an address as text, found {value!r}")
        try:
            return target_type(value)
        except ValueError as error:
            description = (
                "an IPv4 network such as 10.244.0.0/16"
                if target_type is ipaddress.IPv4Network
                else "an IPv4 address"
            )
            reason = "its host bits are set" if "host bits" in str(error) else "it does not parse"
            raise ValueError(f"{value!r} is not {description}: {reason}") from error
    raise NotImplementedError(target_type)


def _coerce_to_type(value: Any, target_type: Any) -> Any:
    """Convert a value to the expected type if that does not change its text.

    Ansible treats `port: "6443"` and `port: 6443` alike. Floats do not become strings, because 1.30 would
    become 1.3.
    """
    if target_type == backups.Schedule and str(value).strip().lower() in ("off", "false"):
        return ""
    if typing.get_origin(target_type) is Annotated:
        target_type = typing.get_args(target_type)[0]
    if isinstance(value, dict) and typing.get_origin(target_type) is dict:
        item = typing.get_args(target_type)[1]
        return {_coerce_to_type(key, str): _coerce_to_type(element, item) for key, element in value.items()}
    if isinstance(value, list) and typing.get_origin(target_type) is tuple:
        return [_coerce_to_type(element, typing.get_args(target_type)[0]) for element in value]
    if target_type is int and isinstance(value, str) and re.fullmatch(r"\s*-?\d+\s*", value):
        return int(value)
    if target_type is bool and str(value).strip().lower() in _BOOLEANS:
        return _BOOLEANS[str(value).strip().lower()]
    if target_type is str and type(value) is int:
        return str(value)
    return value


def _parse_address(value: Any) -> families.Address:
    if not isinstance(value, str):
        raise ValueError(f"expected an address as text, found {value!r}")
    try:
        return ipaddress.ip_address(value)
    except ValueError as error:
        raise ValueError(f"{value!r} is not an IP address: it does not parse") from error


def _convert_to_type(value: Any, target_type: Any) -> Any:
    value = _coerce_to_type(value, target_type)
    if target_type is datetime.timedelta:
        if not isinstance(value, str):
            raise ValueError(f"expected a duration like 365d or 12h, found {value!r}")
        return parse_duration(value)
    if target_type == (families.Address | None):
        return None if value in (None, "") else _parse_address(value)
    if target_type in (ipaddress.IPv4Network, ipaddress.IPv4Address):
        return _decode_ip_types(target_type, value)
    if target_type is families.Networks:
        return families.parse(value)
    if target_type == tuple[families.Networks, ...]:
        return tuple(map(families.parse, msgspec.convert(value, list[Any])))
    return msgspec.convert(value, target_type, dec_hook=_decode_ip_types)


def _decode_items(
    raw: Any,
    struct_type: type[msgspec.Struct],
    path: tuple[str, ...],
    locate_key: LocateKey,
    problems: list[str],
) -> tuple[msgspec.Struct, ...]:
    """Decode a list of mappings as `struct_type`, omitting items that lack a required key."""
    if not isinstance(raw, list):
        problems.append(f"{locate_key(path)}: expected a list of mappings, found {yaml_type_name(raw)}")
        return ()
    results = []
    for number, item in enumerate(raw, start=1):
        key_path = (*path, str(number))
        required_fields = [field.name for field in msgspec.structs.fields(struct_type) if field.required]
        missing_fields = [name for name in required_fields if isinstance(item, dict) and name not in item]
        if missing_fields or not isinstance(item, dict):
            problems.append(f"{locate_key(key_path)}: expected a mapping with {', '.join(required_fields)}")
            continue
        old_problem_count = len(problems)
        decoded_fields = _decode_fields(item, struct_type, key_path, locate_key, problems)
        if len(problems) == old_problem_count or not set(required_fields) - set(decoded_fields):
            results.append(struct_type(**decoded_fields))
    return tuple(results)


def decode[S: msgspec.Struct](
    raw: Any, kind: type[S], path: tuple[str, ...], locate: LocateKey, problems: list[str]
) -> S:
    """Decode a YAML mapping as `kind`. An invalid field keeps its default and adds to `problems`."""
    if raw is None:
        raw = {}
    if not isinstance(raw, dict):
        problems.append(f"{locate(path)}: expected a mapping of settings, found {yaml_type_name(raw)}")
        return kind()
    return kind(**_decode_fields(raw, kind, path, locate, problems))


@functools.cache
def _field_types(struct_type: type) -> Mapping[str, Any]:
    """Cached, because evaluating the annotations takes far longer than decoding a machine's settings."""
    return typing.get_type_hints(struct_type, include_extras=True)


def _decode_fields(
    raw: dict[Any, Any],
    struct_type: type[msgspec.Struct],
    path: tuple[str, ...],
    locate_key: LocateKey,
    problems: list[str],
) -> dict[str, Any]:
    hints = _field_types(struct_type)
    values: dict[str, Any] = {}
    for key, value in raw.items():
        key_path = (*path, str(key))
        if key not in hints:
            problems.append(f"{locate_key(key_path)}: unknown key; {_unknown_key_advice(str(key), hints)}")
            continue
        type_hint = hints[key]
        if isinstance(type_hint, type) and issubclass(type_hint, msgspec.Struct):
            values[key] = decode(value, type_hint, key_path, locate_key, problems)
            continue
        if typing.get_origin(type_hint) is tuple and _is_struct(typing.get_args(type_hint)[0]):
            values[key] = _decode_items(value, typing.get_args(type_hint)[0], key_path, locate_key, problems)
            continue
        try:
            values[key] = _convert_to_type(value, type_hint)
        except msgspec.ValidationError as error:
            problems.append(f"{locate_key(key_path)}: {_explain_decode_error(error, type_hint, value)}")
        except ValueError as error:
            problems.append(f"{locate_key(key_path)}: {error}")
    return values


def _unknown_key_advice(key: str, names: Collection[str]) -> str:
    """Prefer a typo to a key that is valid elsewhere, and that to a remote similarity."""
    is_typo = difflib.get_close_matches(key, names, n=1, cutoff=0.8)
    return ("" if is_typo else misplaced_keys.advice(key)) or did_you_mean(key, names)


def _is_struct(target_type: Any) -> bool:
    return isinstance(target_type, type) and issubclass(target_type, msgspec.Struct)


def yaml_type_name(value: Any) -> str:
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


def _pattern_description(type_hint: Any) -> str:
    """Return the description of a setting's pattern, or the pattern if it has none."""
    for arg in typing.get_args(type_hint):
        if isinstance(arg, msgspec.Meta):
            return str(arg.description or arg.pattern)
        if description := _pattern_description(arg):
            return description
    return ""


def _allowed_values(type_hint: Any) -> list[str]:
    """Return the valid values of a setting, or of its items."""
    if typing.get_origin(type_hint) is typing.Literal:
        return [str(option) for option in typing.get_args(type_hint) if option]
    return [choice for arg in typing.get_args(type_hint) for choice in _allowed_values(arg)]


def _explain_decode_error(error: msgspec.ValidationError, type_hint: Any, value: Any) -> str:
    """Say a decoding error in the inventory's terms, with the value found."""
    text = str(error).partition(" - at `$")[0].replace("Expected", "expected").replace("`", "")
    if typing.get_origin(type_hint) is typing.Literal or text.startswith("Invalid enum value "):
        actual_value = text.partition("enum value ")[2] or repr(value)
        return f"{actual_value} is not a valid choice; use one of: {', '.join(_allowed_values(type_hint))}"
    if "matching regex" in text or (text == "expected str, got float" and _pattern_description(type_hint)):
        return f"{value!r} is not valid; expected {_pattern_description(type_hint)}"
    if text == "expected str, got bool":
        return f"{text}; this is not a switch, and a word such as no needs quotes to be text"
    return text if "got" in text else f"{text}, found {value!r}"
