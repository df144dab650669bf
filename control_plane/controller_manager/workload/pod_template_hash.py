"""Hashes and compares pod templates to identify a workload's revisions.

Source: k8s.io/kubernetes/pkg/controller/deployment/util.
"""

import hashlib
from typing import Any

import msgspec

from control_plane.api import quantity, v1
from control_plane.api.meta import Object, labels_of

HASH_LABEL = "pod-template-hash"

_SAFE_ALPHABET = "bcdfghjklmnpqrstvwxz2456789"
_RESOURCE_LISTS = ("limits", "requests", "overhead")
_QUANTITY_FIELDS = (("emptyDir", "sizeLimit"), ("resourceFieldRef", "divisor"))


def template_hash(template: v1.PodTemplateSpec, collisions: int | None = None) -> str:
    """Returns a short, stable hash of a pod template in upstream's alphabet.

    The API does not specify the algorithm. Existing ReplicaSets are matched by template, never by name.
    """
    data = msgspec.json.encode(template, order="sorted")
    if collisions is not None:
        data += b"/%d" % collisions
    hash_value = int.from_bytes(hashlib.sha256(data).digest()[:4], "big")
    return "".join(_SAFE_ALPHABET[ord(char) % len(_SAFE_ALPHABET)] for char in str(hash_value))


def equal_ignoring_hash(first: v1.PodTemplateSpec, second: v1.PodTemplateSpec) -> bool:
    """Compares two templates, with quantities by value and without the controller's hash label."""
    return _is_semantically_equal(_without_hash_label(first), _without_hash_label(second))


def _is_semantically_equal(left: Any, right: Any, parent: str = "", field: str = "") -> bool:
    if left == right:
        return True
    if isinstance(left, dict) and isinstance(right, dict):
        return left.keys() == right.keys() and all(
            _is_semantically_equal(value, right[key], field, key) for key, value in left.items()
        )
    if isinstance(left, list) and isinstance(right, list):
        return len(left) == len(right) and all(map(_is_semantically_equal, left, right))
    is_quantity = parent in _RESOURCE_LISTS or (parent, field) in _QUANTITY_FIELDS
    return is_quantity and quantity.parse(left) == quantity.parse(right)


def _without_hash_label(template: v1.PodTemplateSpec) -> Object:
    meta = {key: value for key, value in (template.get("metadata") or {}).items() if value}
    meta.pop("creationTimestamp", None)
    labels = {key: value for key, value in labels_of(template).items() if key != HASH_LABEL}
    if labels:
        meta["labels"] = labels
    else:
        meta.pop("labels", None)
    return {"metadata": meta, "spec": template.get("spec")}
