"""Treats ``null`` in a configuration file as an omitted field, as Go's decoders do.

Templates and tools such as Helm write ``null`` for what they do not set.
"""

import functools
from typing import Any

from msgspec import inspect

from control_plane.api import memo

# The installer decodes a kubelet configuration for each machine.
_type_info = memo.register_cache(functools.cache(inspect.type_info))


def drop_null_fields(document: Any, struct_type: type) -> Any:
    """Returns the document without the null fields of ``struct_type`` and of the structs in it.

    Unknown fields and free-form values stay as they are, so that decoding can still judge them.
    """
    return _drop(document, _type_info(struct_type))


def _drop(value: Any, kind: inspect.Type) -> Any:
    if isinstance(kind, inspect.Metadata):
        return _drop(value, kind.type)
    if isinstance(kind, inspect.UnionType):
        for member in kind.types:
            value = _drop(value, member)
    elif isinstance(kind, inspect.StructType) and isinstance(value, dict):
        fields = {field.encode_name: field for field in kind.fields}
        return {
            name: _drop(item, fields[name].type) if name in fields else item
            for name, item in value.items()
            if item is not None or name not in fields or fields[name].required
        }
    elif isinstance(kind, inspect.DictType) and isinstance(value, dict):
        return {name: _drop(item, kind.value_type) for name, item in value.items()}
    elif isinstance(kind, inspect.CollectionType) and isinstance(value, list):
        return [_drop(item, kind.item_type) for item in value]
    return value
