"""Decodes the responses of scheduler extenders as Go's ``encoding/json`` does.

Keys match in any case at every level, and an omitted or null field has its type's zero value. A value of
the wrong type makes the whole response invalid, so all functions here can raise ValueError.

Source: k8s.io/kube-scheduler/extender/v1.
"""

import json
from collections import Counter
from typing import Any, NamedTuple

from control_plane.lib import go_json


class FilterResponse(NamedTuple):
    """The accepted nodes, and the messages for the rejected ones by node name."""

    error: str
    nodes: list[str]
    failed: dict[str, str]
    unresolvable: dict[str, str]


def decode(body: bytes) -> Any:
    """Returns the first JSON value of a body, and ignores whatever follows it."""
    try:
        return json.JSONDecoder().raw_decode(body.decode(errors="replace").lstrip(" \t\r\n"))[0]
    except RecursionError as error:
        raise ValueError("the JSON is nested too deeply") from error


def _typed[T](value: Any, kind: type[T]) -> T:
    if value is None:
        return kind()
    if type(value) is not kind:
        raise ValueError(f"expected {kind.__name__}, but got {type(value).__name__}")
    return value


def _field[T](parent: Any, name: str, kind: type[T]) -> T:
    return _typed(go_json.fold_keys(_typed(parent, dict), (name,)).get(name), kind)


def _messages(response: Any, name: str) -> dict[str, str]:
    return {node: _typed(message, str) for node, message in _field(response, name, dict).items()}


def error_message(response: Any) -> str:
    return _field(response, "Error", str)


def filter_response(response: Any, *, node_cache_capable: bool) -> FilterResponse:
    """Reads a filter response. An extender with a node cache may send either names or whole nodes."""
    if node_cache_capable and go_json.fold_keys(_typed(response, dict), ("NodeNames",)):
        names = [_typed(name, str) for name in _field(response, "NodeNames", list)]
    else:
        nodes = _field(_field(response, "Nodes", dict), "items", list)
        names = [_field(_field(node, "metadata", dict), "name", str) for node in nodes]
    failed, unresolvable = (_messages(response, key) for key in ("FailedNodes", "FailedAndUnresolvableNodes"))
    return FilterResponse(error_message(response), names, failed, unresolvable)


def scores_by_node(response: Any) -> dict[str, int]:
    """Reads a prioritize response. The scores of a node that is listed twice add up."""
    scores: Counter[str] = Counter()
    for entry in _typed(response, list):
        scores[_field(entry, "Host", str)] += _field(entry, "Score", int)
    return scores


def victims_by_node(response: Any) -> dict[str, tuple[tuple[str, ...], int]]:
    """Reads a preempt response: the victims' UIDs and the number of PDB violations on each node."""
    return {
        node: (
            tuple(_field(pod, "UID", str) for pod in _field(entry, "Pods", list)),
            _field(entry, "NumPDBViolations", int),
        )
        for node, entry in _field(response, "NodeNameToMetaVictims", dict).items()
    }
