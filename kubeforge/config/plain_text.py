"""Keeps settings from changing the structure of the files that they are written into.

A line break would start a directive of its own in a systemd unit, or in the configuration of containerd,
HAProxy or keepalived. Patterns do not prevent that, since `$` also matches before a final line break.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from kubeforge.config import schema

Problems = Iterator[tuple[tuple[str, ...], str]]

_ESCAPED_SETTINGS = (
    ("dns", "resolv_conf"),
    *(("addons",), ("cloud",), ("local", "pools"), ("logs",), ("registries",), ("scheduler",)),
    *(("backup", "s3"), ("backup", "schedule"), ("network", "bgp"), ("watch",), ("component_flags",)),
    *(("http_proxy",), ("trusted_cas",), ("notifications",)),
    ("libvirt", "pools"),
)
"""Settings that are parsed, or written as JSON or YAML, and may hold certificates or scripts. Flags have
their own check."""
_CONTROL = re.compile(r"[\x00-\x1f\x7f\x85\u2028\u2029]")
_SINGLE_WORD_SETTINGS = (("api", "vip_interface"), ("metal_load_balancer", "interface"), ("images", "pause"))
"""Settings that templates write without escaping."""
_WORD = re.compile(r"[\w.:/@+\[\]-]*", re.ASCII)


def validate_settings(settings: schema.ClusterSettings) -> Problems:
    """Yield the keys of each setting with a character that it must not have, and the reason."""
    return _validate_value(settings, ())


def _validate_value(value: Any, keys: tuple[str, ...]) -> Problems:
    if keys in _ESCAPED_SETTINGS:
        return
    if isinstance(value, msgspec.Struct):
        value = msgspec.structs.asdict(value)
    if isinstance(value, Mapping):
        for key, item in value.items():
            yield from _validate_value(key, keys)
            yield from _validate_value(item, (*keys, str(key)))
    elif isinstance(value, tuple | list):
        for item in value:
            yield from _validate_value(item, keys)
    elif isinstance(value, str) and _CONTROL.search(value):
        yield keys, f"{value!r} has a line break or another control character; write it on one line"
    elif keys in _SINGLE_WORD_SETTINGS and not _WORD.fullmatch(value):
        yield keys, f"{value!r} may only have letters, digits and . : / @ + - _"
