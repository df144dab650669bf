"""Prepares and diffs the objects of add-ons. No I/O."""

import base64
import functools
import hashlib
import re
from collections.abc import Iterable
from typing import Any

import msgspec
import yaml

from control_plane.api.meta import Object
from control_plane.api.resources import GroupVersionResource
from kubeforge import vault_values
from kubeforge.objects import manifests

LABEL = manifests.ADDON_LABEL
CRD = CRD_GROUP, CRD_KIND = "apiextensions.k8s.io", "CustomResourceDefinition"
NAMESPACE = ("", "Namespace")
_SERVER_SET_METADATA = (
    "managedFields",
    "resourceVersion",
    "generation",
    "uid",
    "creationTimestamp",
    "selfLink",
)
_LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration"
_LIST_ITEM_PATTERN = re.compile(r"""\[(=?)((?:"(?:[^"\\]|\\.)*"|[^"\]])*)\]""")
_LIST_KEYS_PATTERN = re.compile(r"""([^,=]+)=("(?:[^"\\]|\\.)*"|[^,]+)""")
_MAX_DIFF_LINES = 60


class Key(msgspec.Struct, frozen=True, order=True):
    """Identifies an object independently of its API version."""

    group: str
    kind: str
    namespace: str
    name: str

    def __str__(self) -> str:
        """Format the key like `Deployment shop/web`."""
        return f"{self.kind} {f'{self.namespace}/' if self.namespace else ''}{self.name}"


def object_key(obj: Object) -> Key:
    """Return the key of an object that `normalize_for_apply` has prepared."""
    metadata = obj["metadata"]
    group = str(obj["apiVersion"]).rpartition("/")[0]
    return Key(group, str(obj["kind"]), str(metadata.get("namespace") or ""), str(metadata["name"]))


def with_addon_label(obj: Object, addon: str) -> Object:
    """Add the add-on's label, which users can select by and which a recreated object lacks."""
    metadata = obj["metadata"]
    return {**obj, "metadata": {**metadata, "labels": {**(metadata.get("labels") or {}), LABEL: addon}}}


def normalize_for_apply(obj: Object, resource: GroupVersionResource, namespace: str) -> Object:
    """Set an object's namespace, drop server-set fields, and move `stringData` to `data`.

    Keys written through `stringData` have no field manager, so they would never be pruned.
    """
    metadata = {name: value for name, value in obj["metadata"].items() if name not in _SERVER_SET_METADATA}
    metadata.pop("namespace", None)
    if resource.namespaced:
        metadata["namespace"] = str(obj["metadata"].get("namespace") or namespace or "default")
    normalized_obj = {name: value for name, value in obj.items() if name != "status"} | {"metadata": metadata}
    if obj["kind"] == "Secret" and obj["apiVersion"] == "v1" and isinstance(obj.get("stringData"), dict):
        encoded_data = {
            name: base64.b64encode(str(text).encode()).decode()
            for name, text in normalized_obj.pop("stringData").items()
        }
        normalized_obj["data"] = {**(normalized_obj.get("data") or {}), **encoded_data}
    return normalized_obj


def strip_server_fields(obj: Object | None) -> Object:
    """Return an object without its status and server-set metadata, for comparison."""
    if obj is None:
        return {}
    metadata = {name: value for name, value in obj["metadata"].items() if name not in _SERVER_SET_METADATA}
    return {name: value for name, value in obj.items() if name != "status"} | {"metadata": metadata}


class _DiffDumper(yaml.CSafeDumper):
    """Writes the files in a ConfigMap line by line."""

    def represent_scalar(self, tag: str, value: Any, style: str | None = None) -> yaml.ScalarNode:
        if "\n" not in value:
            return super().represent_scalar(tag, value, style)
        # YAML would write a text with a tab or a trailing space as one quoted line.
        if vault_values.hide(value) == value:
            value = re.sub(
                r" $", r"\\x20", value.replace("\t", "\\t").replace("\r", "\\r"), flags=re.MULTILINE
            )
        return super().represent_scalar(tag, value, "|")


def redacted_diff(before: Object | None, after: Object | None) -> str:
    """Return a diff of two objects, with the values of Secrets and from Ansible vaults hidden."""
    # A folded line could split a value.
    dump = functools.partial(yaml.dump, Dumper=_DiffDumper, width=1 << 30, allow_unicode=True)
    old, new = (
        str(dump(_redact_for_diff(obj, other_obj, label))) if obj else ""
        for obj, other_obj, label in ((before, after, "old"), (after, before, "new"))
    )
    lines = vault_values.diff(old, new)
    if len(lines) > _MAX_DIFF_LINES:
        lines = [*lines[:_MAX_DIFF_LINES], f"... {len(lines) - _MAX_DIFF_LINES} lines more"]
    return "\n".join(lines)


def _redact_for_diff(obj: Object, other_obj: Object | None, label: str) -> Object:
    redacted_obj = strip_server_fields(obj)
    annotations = redacted_obj["metadata"].get("annotations") or {}
    if _LAST_APPLIED in annotations:  # it holds a copy of the whole object
        filtered_annotations = {name: text for name, text in annotations.items() if name != _LAST_APPLIED}
        redacted_obj["metadata"] = {**redacted_obj["metadata"], "annotations": filtered_annotations}
    if obj["kind"] == "Secret":
        for field in ("data", "stringData"):
            other_values = (other_obj or obj).get(field) or {}
            values = redacted_obj.get(field) or {}
            redacted_obj[field] = {
                name: "(hidden)" if other_values.get(name, text) == text else f"(hidden, {label})"
                for name, text in values.items()
            }
    return redacted_obj


def digest(value: Any) -> str:
    return hashlib.sha256(msgspec.json.encode(value, order="sorted")).hexdigest()


def without_fields(obj: Object, fields: Iterable[str]) -> Object:
    """A copy without those fields, named as conflicts of server-side apply name them:
    `.spec.template.spec.containers[name="web"].image`. Source: structured-merge-diff, fieldpath.PathElement.
    """
    obj_copy: Object = msgspec.json.decode(msgspec.json.encode(obj))
    for field in fields:
        _remove_field(obj_copy, field)
    return obj_copy


def _remove_field(value: Any, field: str) -> None:
    key_or_index, remaining_path = _parse_path_step(value, field)
    if key_or_index is None:
        return
    if remaining_path:
        _remove_field(value[key_or_index], remaining_path)
    else:
        del value[key_or_index]


def _parse_path_step(value: Any, field: str) -> tuple[Any, str]:
    """Return the key or index of a path's first element, or None, and the rest of the path."""
    if isinstance(value, dict):
        # Keys may contain dots, so the longest match wins.
        matching_keys = [name for name in value if re.match(rf"\.{re.escape(name)}(?=[.\[]|$)", field)]
        name = max(matching_keys, key=len, default=None)
        return name, field[len(name) + 1 :] if name is not None else ""
    match = _LIST_ITEM_PATTERN.match(field)
    if not isinstance(value, list) or match is None:
        return None, ""
    equals, selector = match.groups()
    if equals:
        expected_value = msgspec.json.decode(selector)
        matches = [item == expected_value for item in value]
    elif selector.isdigit():
        matches = [index == int(selector) for index in range(len(value))]
    else:
        keys = {name: msgspec.json.decode(text) for name, text in _LIST_KEYS_PATTERN.findall(selector)}
        matches = [isinstance(item, dict) and keys.items() <= item.items() for item in value]
    return (matches.index(True) if True in matches else None), field[match.end() :]


def display_name(obj: Object) -> str:
    return manifests.display_name(obj)
