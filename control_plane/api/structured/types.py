"""The merge types, which define how the fields of an object are owned.

Each type computes the fields of an applied configuration (`stated`) and of a new value (`added`), compares
values (`compare`), merges a configuration (`merged`) and removes fields (`without`). Values are plain JSON,
and results share unchanged parts with their inputs. ABSENT marks a missing field, which is different from
null.

Source: sigs.k8s.io/structured-merge-diff typed/{helpers,validate,tofieldset,compare,merge,remove}.go.
"""

from control_plane.api.structured.lists import AssociativeList, AtomicList, BadElement, MapList, SetList
from control_plane.api.structured.maps import (
    ATOMIC_ANY,
    DEDUCED,
    RECORDED_FIELDS,
    AtomicAny,
    AtomicMap,
    CachingMap,
    DeclaredField,
    Deduced,
    GranularMap,
    KeyCachingMap,
    declare_field,
)
from control_plane.api.structured.values import (
    ABSENT,
    BOOLEAN,
    NUMERIC,
    STRING,
    UNTYPED,
    Difference,
    Scalar,
    SchemaMismatchError,
    Type,
    TypeMismatchError,
    format_go_value,
    is_json_equal,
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
    "CachingMap",
    "DeclaredField",
    "Deduced",
    "Difference",
    "GranularMap",
    "KeyCachingMap",
    "MapList",
    "Scalar",
    "SchemaMismatchError",
    "SetList",
    "Type",
    "TypeMismatchError",
    "declare_field",
    "format_go_value",
    "is_json_equal",
]
