"""Hashes and compares pod templates to identify a workload's revisions.

Source: k8s.io/kubernetes/pkg/controller/deployment/util.
"""

from __future__ import annotations

import hashlib

import msgspec

from control_plane.api import v1
from control_plane.api.meta import Object, labels_of

HASH_LABEL = "pod-template-hash"

_SAFE_ALPHABET = "bcdfghjklmnpqrstvwxz2456789"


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
    """Compares two templates, ignoring the hash label that the controller adds."""
    return _without_hash_label(first) == _without_hash_label(second)


def _without_hash_label(template: v1.PodTemplateSpec) -> Object:
    meta = {key: value for key, value in (template.get("metadata") or {}).items() if value}
    meta.pop("creationTimestamp", None)
    labels = {key: value for key, value in labels_of(template).items() if key != HASH_LABEL}
    if labels:
        meta["labels"] = labels
    else:
        meta.pop("labels", None)
    return {"metadata": meta, "spec": template.get("spec")}
