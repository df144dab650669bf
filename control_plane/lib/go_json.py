"""Reads JSON as Go's ``encoding/json`` does, for documents that were written for upstream's components.

That package matches keys to fields in any case, and takes ``null`` for an omitted field. Programs rely on
both without knowing, because nothing tells them. The Kubernetes API itself is case-sensitive.
"""

from collections.abc import Iterable, Mapping
from typing import Any


def fold_keys(value: Mapping[str, Any], field_names: Iterable[str]) -> dict[str, Any]:
    """Returns an object's fields under their own names, without unknown keys and nulls.

    If several keys match one field, the last one counts.
    """
    names = {name.casefold(): name for name in field_names}
    return {
        name: item
        for key, item in value.items()
        if item is not None and (name := names.get(key.casefold())) is not None
    }
