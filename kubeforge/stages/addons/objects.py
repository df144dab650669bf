"""Prepares and diffs the objects of add-ons. No I/O."""

from __future__ import annotations

import base64
import difflib
import hashlib
import re
from collections.abc import Iterable
from typing import Any

import msgspec
import yaml

from control_plane.api.meta import Object
from control_plane.api.resources import GroupVersionResource
from kubeforge.stages.builtin_objects import manifests

LABEL = manifests.ADDON_LABEL
DEFINITION = ("apiextensions.k8s.io", "CustomResourceDefinition")
NAMESPACE = ("", "Namespace")
_NEVER_SHOWN = ("managedFields", "resourceVersion", "generation", "uid", "creationTimestamp", "selfLink")
_LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration"
_ITEM = re.compile(r"""\[(=?)((?:"(?:[^"\\]|\\.)*"|[^"\]])*)\]""")
_KEYS = re.compile(r"""([^,=]+)=("(?:[^"\\]|\\.)*"|[^,]+)""")
_DIFF_LINES = 60


class Key(msgspec.Struct, frozen=True, order=True):
    """Identifies an object independently of its API version."""

    group: str
    kind: str
    namespace: str
    name: str

    def __str__(self) -> str:
        """Format the key like `Deployment shop/web`."""
        return f"{self.kind} {f'{self.namespace}/' if self.namespace else ''}{self.name}"


def key(obj: Object) -> Key:
    """Return the key of an object that `complete` has prepared."""
    metadata = obj["metadata"]
    group = str(obj["apiVersion"]).rpartition("/")[0]
    return Key(group, str(obj["kind"]), str(metadata.get("namespace") or ""), str(metadata["name"]))


def labelled(obj: Object, addon: str) -> Object:
    """Add the add-on's label, which users can select by and which a recreated object lacks."""
    metadata = obj["metadata"]
    return {**obj, "metadata": {**metadata, "labels": {**(metadata.get("labels") or {}), LABEL: addon}}}


def complete(obj: Object, resource: GroupVersionResource, namespace: str) -> Object:
    """Set an object's namespace, drop server-set fields, and move `stringData` to `data`.

    Keys written through `stringData` have no field manager, so they would never be pruned.
    """
    metadata = {name: value for name, value in obj["metadata"].items() if name not in _NEVER_SHOWN}
    metadata.pop("namespace", None)
    if resource.namespaced:
        metadata["namespace"] = str(obj["metadata"].get("namespace") or namespace or "default")
    made = {name: value for name, value in obj.items() if name != "status"} | {"metadata": metadata}
    if obj["kind"] == "Secret" and obj["apiVersion"] == "v1" and isinstance(obj.get("stringData"), dict):
        texts = {
            name: base64.b64encode(str(text).encode()).decode()
            for name, text in made.pop("stringData").items()
        }
        made["data"] = {**(made.get("data") or {}), **texts}
    return made


def plain(obj: Object | None) -> Object:
    """Return an object without its status and server-set metadata, for comparison."""
    if obj is None:
        return {}
    metadata = {name: value for name, value in obj["metadata"].items() if name not in _NEVER_SHOWN}
    return {name: value for name, value in obj.items() if name != "status"} | {"metadata": metadata}


def difference(before: Object | None, after: Object | None) -> str:
    """Return a diff of two objects, with Secret values hidden."""
    old, new = (
        yaml.dump(_shown(obj, other, mark), Dumper=yaml.CSafeDumper, width=100).splitlines() if obj else []
        for obj, other, mark in ((before, after, "old"), (after, before, "new"))
    )
    lines = list(difflib.unified_diff(old, new, lineterm="", n=2))[2:]
    if len(lines) > _DIFF_LINES:
        lines = [*lines[:_DIFF_LINES], f"... {len(lines) - _DIFF_LINES} lines more"]
    return "\n".join(lines)


def _shown(obj: Object, other: Object | None, mark: str) -> Object:
    shown = plain(obj)
    annotations = shown["metadata"].get("annotations") or {}
    if _LAST_APPLIED in annotations:  # it holds a copy of the whole object
        kept = {name: text for name, text in annotations.items() if name != _LAST_APPLIED}
        shown["metadata"] = {**shown["metadata"], "annotations": kept}
    if obj["kind"] == "Secret":
        for field in ("data", "stringData"):
            beside = (other or obj).get(field) or {}
            values = shown.get(field) or {}
            shown[field] = {
                name: "(hidden)" if beside.get(name, text) == text else f"(hidden, {mark})"
                for name, text in values.items()
            }
    return shown


def digest(value: Any) -> str:
    return hashlib.sha256(msgspec.json.encode(value, order="sorted")).hexdigest()


def without(obj: Object, fields: Iterable[str]) -> Object:
    """A copy without those fields, named as conflicts of server-side apply name them:
    `.spec.template.spec.containers[name="web"].image`. Source: structured-merge-diff, fieldpath.PathElement.
    """
    copy: Object = msgspec.json.decode(msgspec.json.encode(obj))
    for field in fields:
        _remove(copy, field)
    return copy


def _remove(value: Any, field: str) -> None:
    place, rest = _step(value, field)
    if place is None:
        return
    if rest:
        _remove(value[place], rest)
    else:
        del value[place]


def _step(value: Any, field: str) -> tuple[Any, str]:
    """Return the key or index of a path's first element, or None, and the rest of the path."""
    if isinstance(value, dict):
        # Keys may contain dots, so the longest match wins.
        fitting = [name for name in value if re.match(rf"\.{re.escape(name)}(?=[.\[]|$)", field)]
        name = max(fitting, key=len, default=None)
        return name, field[len(name) + 1 :] if name is not None else ""
    found = _ITEM.match(field)
    if not isinstance(value, list) or found is None:
        return None, ""
    equals, inner = found.groups()
    if equals:
        wanted = msgspec.json.decode(inner)
        fits = [one == wanted for one in value]
    elif inner.isdigit():
        fits = [index == int(inner) for index in range(len(value))]
    else:
        keys = {name: msgspec.json.decode(text) for name, text in _KEYS.findall(inner)}
        fits = [isinstance(one, dict) and keys.items() <= one.items() for one in value]
    return (fits.index(True) if True in fits else None), field[found.end() :]


def title(obj: Object) -> str:
    return manifests.title(obj)
