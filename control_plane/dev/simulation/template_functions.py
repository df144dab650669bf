"""The functions available in Stage templates: Go's built-ins, a subset of sprig, and kwok's.

Source: https://pkg.go.dev/text/template, https://masterminds.github.io/sprig,
https://kwok.sigs.k8s.io/docs/user/go-template.
"""

import json
import random
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import yaml

from control_plane.api import meta
from control_plane.dev.simulation.template import Functions, format_value
from control_plane.lib.clock import Clock


def _equals_any(first_value: Any, *candidates: Any) -> bool:
    return any(first_value == candidate and type(first_value) is type(candidate) for candidate in candidates)


def _index(value: Any, *keys: Any) -> Any:
    for key in keys:
        if value is None:
            return None
        value = value.get(key) if isinstance(value, Mapping) else value[key]
    return value


def _printf(template: str, *values: Any) -> str:
    return template.replace("%v", "%s") % tuple(
        format_value(value) if not isinstance(value, int) else value for value in values
    )


def _dict_from_pairs(*pairs: Any) -> dict[str, Any]:
    return dict(zip(pairs[::2], pairs[1::2], strict=True))


def _quote(value: Any = "") -> str:
    text = json.dumps(value, separators=(",", ":"), ensure_ascii=False)
    return text if text.startswith('"') else json.dumps(text, ensure_ascii=False)


def _to_yaml(value: Any, indent: int = 0) -> str:
    text = str(yaml.safe_dump(value, sort_keys=False, default_flow_style=False))
    return text if not indent else ("\n" + text).replace("\n", "\n" + "  " * indent)


def _indent(width: int, text: str) -> str:
    return "\n".join(" " * width + line for line in text.split("\n"))


_GENERAL_FUNCTIONS: Final[Functions] = {
    "not": lambda value: not value,
    "eq": _equals_any,
    "ne": lambda a, b: not _equals_any(a, b),
    "lt": lambda a, b: a < b,
    "le": lambda a, b: a <= b,
    "gt": lambda a, b: a > b,
    "ge": lambda a, b: a >= b,
    "len": len,
    "index": _index,
    "print": lambda *values: "".join(map(format_value, values)),
    "printf": _printf,
    "dict": _dict_from_pairs,
    "list": lambda *values: list(values),
    "default": lambda default, value=None: value or default,
    "empty": lambda value: not value,
    "coalesce": lambda *values: next((value for value in values if value), None),
    "ternary": lambda if_true, if_false, test: if_true if test else if_false,
    "hasKey": lambda value, key: key in value,
    "get": lambda value, key: value.get(key, ""),
    "quote": lambda *values: " ".join(json.dumps(format_value(value)) for value in values),
    "squote": lambda *values: " ".join(f"'{format_value(value)}'" for value in values),
    "trim": lambda text: text.strip(),
    "upper": lambda text: text.upper(),
    "lower": lambda text: text.lower(),
    "replace": lambda old, new, text: text.replace(old, new),
    "contains": lambda part, text: part in text,
    "hasPrefix": lambda part, text: text.startswith(part),
    "hasSuffix": lambda part, text: text.endswith(part),
    "join": lambda separator, values: separator.join(map(format_value, values)),
    "toString": format_value,
    "toJson": lambda value: json.dumps(value, separators=(",", ":")),
    "int": lambda value: int(value or 0),
    "int64": lambda value: int(value or 0),
    "add": lambda *values: sum(map(int, values)),
    "add1": lambda value: int(value) + 1,
    "sub": lambda a, b: int(a) - int(b),
    "mul": lambda a, b: int(a) * int(b),
    "div": lambda a, b: int(a) // int(b),
    "mod": lambda a, b: int(a) % int(b),
    "until": lambda count: list(range(count)),
    "first": lambda values: values[0] if values else None,
    "last": lambda values: values[-1] if values else None,
    "indent": _indent,
    "nindent": lambda width, text: "\n" + _indent(width, text),
    "Quote": _quote,
    "YAML": _to_yaml,
}

_CONDITIONS: Final[Sequence[Mapping[str, str]]] = [
    {"type": condition_type, "status": status, "reason": reason, "message": message}
    for condition_type, status, reason, message in (
        ("Ready", "True", "KubeletReady", "kubelet is posting ready status"),
        ("MemoryPressure", "False", "KubeletHasSufficientMemory", "kubelet has sufficient memory available"),
        ("DiskPressure", "False", "KubeletHasNoDiskPressure", "kubelet has no disk pressure"),
        ("PIDPressure", "False", "KubeletHasSufficientPID", "kubelet has sufficient PID available"),
        ("NetworkUnavailable", "False", "RouteCreated", "RouteController created a route"),
    )
]


def build_function_map(
    clock: Clock,
    chances: random.Random,
    node_address: Callable[[str], str],
    pod_address: Callable[..., str],
    port: int,
    version: str,
) -> Functions:
    """Returns the template functions by name.

    ``node_address`` takes a node name. ``pod_address`` takes the node name and the pod's hostNetwork, UID,
    name and namespace.
    """
    started_at = meta.format_micro_time(clock.now())
    return {
        **_GENERAL_FUNCTIONS,
        "randInt": lambda low, high: chances.randrange(low, high),
        "Now": lambda: meta.format_micro_time(clock.now()),
        "now": lambda: meta.format_micro_time(clock.now()),
        "StartTime": lambda: started_at,
        "Version": lambda: version,
        "NodeConditions": lambda: _CONDITIONS,
        "NodeIPWith": node_address,
        "PodIPWith": pod_address,
        "NodeIPsWith": lambda name: [address] if (address := node_address(name)) else [],
        "PodIPsWith": lambda *pod: [address] if (address := pod_address(*pod)) else [],
        # These describe the simulator's own node. It has none, so they are empty.
        "NodeIP": str,
        "NodeName": str,
        "NodePort": lambda: port,
    }
