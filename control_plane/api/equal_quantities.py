"""Lets comparisons of objects ignore the unit of a quantity, as upstream's semantic equality does.

Quantities are stored in a canonical form, but each family of units has its own: ``1Gi`` and ``1073741824``
stay as they were written. Clients that parse a quantity and print it again change one into the other.
"""

from typing import Any

from control_plane.api import meta, quantity, schema


def with_units_of(old: meta.Object, new: meta.Object, kind: meta.GroupVersionKind) -> meta.Object:
    """Returns ``old`` with each quantity written as in ``new``, where the two are equal.

    The result is ``old`` itself if there is no such quantity, or if the kind is not built in.
    """
    definition = schema.definition_of(kind)
    result: meta.Object = old if definition is None else _adopt_units(old, new, schema.type_of(definition))
    return result


def _adopt_units(old: Any, new: Any, type_: schema.Type | None) -> Any:
    if type_ is None or type(old) is not type(new) or old == new:
        return old
    result = old
    if type_.form == "quantity":
        result = old if quantity.compare(old, new) else new
    elif type_.form == "list":
        pairs = zip(old, new, strict=False)
        result = [*(_adopt_units(left, right, type_.element) for left, right in pairs), *old[len(new) :]]
    elif type_.form == "map":
        result = {key: _adopt_units(item, new.get(key), type_.element) for key, item in old.items()}
    elif type_.form == "object" and isinstance(old, dict):
        fields = schema.fields_of_definition(type_.definition)
        result = {
            key: _adopt_units(item, new.get(key), fields[key].type if key in fields else None)
            for key, item in old.items()
        }
    return old if result == old else result
