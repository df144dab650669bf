"""The types of structured merge: what an object looks like to those who share its fields.

Each type knows five things: which fields an applied configuration states (`stated`), which fields a value
brings when there was none before (`added`), how two values differ (`compare`), what a configuration makes of
a live value (`merged`), and what is left of a value without some fields (`without`). Values are plain JSON;
results share with their inputs whatever stays as it is.

Absent and null differ: ABSENT stands for "no such field".

Source: sigs.k8s.io/structured-merge-diff typed/{helpers,validate,tofieldset,compare,merge,remove}.go.
"""

from __future__ import annotations

from control_plane.api.structured.lists import AssociativeList, AtomicList, BadElement, MapList, SetList
from control_plane.api.structured.maps import (
    ATOMIC_ANY,
    DEDUCED,
    RECORDED_FIELDS,
    AtomicAny,
    AtomicMap,
    Declared,
    Deduced,
    GranularMap,
    RepeatedKeys,
    RepeatedMap,
    declared,
)
from control_plane.api.structured.values import (
    ABSENT,
    BOOLEAN,
    NUMERIC,
    STRING,
    UNTYPED,
    Difference,
    Mismatch,
    Scalar,
    Type,
    Unfit,
    go_plain,
    same,
)

__all__ = [
    "ABSENT",
    "ATOMIC_ANY",
    "BOOLEAN",
    "DEDUCED",
    "NUMERIC",
    "RECORDED_FIELDS",
    "STRING",
    "UNTYPED",
    "AssociativeList",
    "AtomicAny",
    "AtomicList",
    "AtomicMap",
    "BadElement",
    "Declared",
    "Deduced",
    "Difference",
    "GranularMap",
    "MapList",
    "Mismatch",
    "RepeatedKeys",
    "RepeatedMap",
    "Scalar",
    "SetList",
    "Type",
    "Unfit",
    "declared",
    "go_plain",
    "same",
]
