"""Declares what each program in `plugins/remote` may return, and reduces a machine's reply to that.

Root on a machine can send any reply, and Ansible obeys keys such as `ansible_facts` and `add_host` in a
task's result. So every reply passes through `accept`, with or without Ansible. A field that is not declared
here is dropped, and a missing one is empty.

A shape is `bool`, `int`, `float`, `str`, a pattern that the whole text must match, a list with the shape of
its elements, a dict with the shapes of its fields, or a `Map`. A list has scalars, and loses its duplicates.

`kubeforge` loads this file too, so it imports only the standard library.
"""

import re
from typing import Any, NamedTuple

_MAX_NUMBER = 2**63


class Map(NamedTuple):
    """An object whose keys the machine chooses."""

    keys: Any
    values: Any


class InvalidReply(Exception):
    """A field of a reply has the wrong shape."""

    def __init__(self, field: str) -> None:
        super().__init__(f"the machine's reply has an invalid {field or 'form'}")


_WORD = re.compile(r"[\w.+:@~-]{0,255}", re.ASCII)
_PATH = re.compile(r"[\w./+-]{0,255}", re.ASCII)
_LINE = re.compile(r"[^\x00-\x1f\x7f]{0,4096}")
_DIFF = {"diff": Map(re.compile("prepared"), str)}
_MACHINE = {
    "system": _LINE,
    "release": _LINE,
    "architecture": _WORD,
    "memory": int,
    "pythons": [int],
    "container": bool,
    "sys_resource": bool,
    "cgroup": int,
    "hugetlb": bool,
    "needs_runc_profile": bool,
    "nvidia_runtime": re.compile(r"(/usr(/local)?/bin/nvidia-container-runtime)?"),
    "inotify_limits": Map(_WORD, int),
    "systemd": int,
    "network_manager": bool,
    "resolver": _PATH,
    "moved_directories": [_WORD],
}
_SERVICE = {
    "running": bool,
    "problem": str,
    "functions": Map(_LINE, str),
    "log": str,
    "restarts": int,
    "uptime": float,
}
FIELDS: dict[str, dict[str, Any]] = {
    "adoption": {},
    "cni_plugins": _DIFF | {"copied": [_LINE]},
    "datastore": {
        "revision": int,
        "size": int,
        "head": re.compile(r"(?:[0-9a-f]{2})*"),
        "sha256": _WORD,
        "can_raise_revision": bool,
        "needs_edit": bool,
        "count": int,
        "kept": _LINE,
    },
    "drift": {"drift": str},
    "etcd_member": _DIFF | {"joined": bool},
    "etcd_peers": {"has_quorum": bool, "data": _LINE, "commit": int, "voters": [_LINE]},
    "etcd_recover": {"kept": _LINE},
    "etcd_version": {},
    "facts": {"ansible_facts": {"kubeforge_machine": _MACHINE}},
    "files": {
        "written": [str],
        "attributes": [str],
        "before": Map(str, str),
        "held": _WORD,
        "drain": bool,
        "together": bool,
    },
    "function_checks": {
        "services": Map(_WORD, _SERVICE),
        "etcd_disk": str,
        "half_changed": bool,
        "features": Map(_WORD, str),
        "addresses": [_WORD],
        "pod_address": _WORD,
        "pod_mtu": int,
        "slowdown": float,
    },
    "identity": _DIFF,
    "images": _DIFF | {"imported": [_LINE]},
    "interface": {"name": _LINE, "observed": {"name": _LINE}},
    "kernel": _DIFF | {"warnings": [str]},
    "network_plugin": {},
    "packages": _DIFF | {"installed": [_WORD], "versions": Map(_WORD, _WORD)},
    "pod_traffic": {"failures": Map(_WORD, re.compile("node|pods|size"))},
    "prune": _DIFF,
    "ready": _DIFF,
    "reset": _DIFF | {"warnings": [str]},
    "restart": {},
    "rollback": _DIFF | {"release": _LINE},
    "rollout": {},
    "runtime": _DIFF | {"lacks": [re.compile("interpreter|packages|services")]},
    "shell": {"rc": int, "stdout": str, "stderr": str},
    "software": _DIFF | {"installed": [_LINE]},
    "unit": _DIFF | {"actions": [_LINE], "held": _WORD, "together": bool},
    "updates": {
        "waiting": Map(_WORD, bool),
        "updates": Map(_WORD, {"old": _WORD, "new": _WORD}),
        **{name: [_WORD] for name in ("held", "restarts", "outdated", "loaded_at_boot", "in_use")},
        "is_interrupted": bool,
        "is_requested": bool,
        "kernel": _WORD,
        "lists_age": float,
        "lists_problem": str,
    },
    "users": _DIFF | {"created": [_LINE]},
}
"""Each program's fields besides `changed`. A program that fails returns only `failed` and `msg`."""


def accept(program: str, reply: dict[str, Any]) -> dict[str, Any]:
    """Return the declared fields of a program's reply, or a failure if one of them has the wrong shape."""
    try:
        if reply.get("failed"):
            return {"failed": True, "msg": _convert(reply.get("msg", ""), str, "msg")}
        return dict(_convert(reply, {"changed": bool} | FIELDS.get(program, {}), ""))
    except InvalidReply as error:
        return {"failed": True, "msg": str(error)}


def _convert(value: Any, shape: Any, field: str) -> Any:
    """Return `value` in that shape. `field` is built from declared names only. Raises: InvalidReply."""
    if isinstance(shape, Map) and isinstance(value, dict):
        return {
            _convert(key, shape.keys, field): _convert(item, shape.values, field)
            for key, item in value.items()
        }
    if isinstance(shape, dict) and isinstance(value, dict):
        return {
            name: _convert(value.get(name, _empty(item)), item, f"{field}.{name}".lstrip("."))
            for name, item in shape.items()
        }
    if isinstance(shape, list) and isinstance(value, list):
        # A repeated element must not cause repeated work, such as an upload.
        return list(dict.fromkeys(_convert(item, shape[0], field) for item in value))
    if isinstance(value, str) and (
        shape is str or (isinstance(shape, re.Pattern) and shape.fullmatch(value))
    ):
        return value.encode(errors="replace").decode()  # A lone surrogate could not be written to a log.
    if shape is bool and isinstance(value, bool):
        return value
    if shape in (int, float) and type(value) in (int, shape) and abs(value) < _MAX_NUMBER:
        return shape(value)
    raise InvalidReply(field)


def _empty(shape: Any) -> Any:
    if isinstance(shape, type):
        return shape()
    return "" if isinstance(shape, re.Pattern) else [] if isinstance(shape, list) else {}
