"""A mypy plugin that rejects `pod.get("misspelt")`. On its own, mypy checks only `pod["misspelt"]`."""

from collections.abc import Callable

from mypy.nodes import StrExpr
from mypy.plugin import MethodContext, Plugin
from mypy.plugins.default import typed_dict_get_callback
from mypy.types import Type, TypedDictType


def _check_typed_dict_get(context: MethodContext) -> Type:
    if isinstance(context.type, TypedDictType) and context.args:
        for key in context.args[0]:
            if isinstance(key, StrExpr) and key.value not in context.type.items:
                context.api.msg.typeddict_key_not_found(context.type, key.value, key)
    return typed_dict_get_callback(context)


class FieldNames(Plugin):
    """Checks the literal keys that are passed to `get` of a TypedDict."""

    def get_method_hook(self, fullname: str) -> Callable[[MethodContext], Type] | None:
        return _check_typed_dict_get if fullname == "typing.Mapping.get" else None


def plugin(version: str) -> type[Plugin]:
    return FieldNames
