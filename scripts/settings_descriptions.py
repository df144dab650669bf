"""Reads each setting's description from the docstring below its field in `kubeforge.config`."""

import ast
import functools
import inspect
import itertools

import msgspec

from kubeforge.config import schema
from kubeforge.inventory import validate
from scripts import settings_sections


def describe(kind: type[msgspec.Struct], name: str) -> str:
    """Return the Markdown that describes a setting or a group. Dots in `name` lead into groups.

    Raises: KeyError if it has no description.
    """
    group, _, rest = name.partition(".")
    if rest:
        return describe(
            next(field.type for field in msgspec.structs.fields(kind) if field.name == group), rest
        )
    extended = (item.extends for item in settings_sections.SECTIONS if item.kind is kind and item.extends)
    text = next(filter(None, (_docstrings(other).get(name) for other in (kind, *extended))), None)
    if text is None:
        raise KeyError(f"{inspect.getfile(kind)}: add a docstring below the field {name} of {kind.__name__}")
    if (kind, name) == (schema.ClusterSettings, "component_flags"):
        text += f" The components are {', '.join(f'`{component}`' for component in validate.COMPONENTS)}."
    return text


@functools.cache
def _docstrings(kind: type[msgspec.Struct]) -> dict[str, str]:
    definition = ast.parse(inspect.getsource(kind)).body[0]
    assert isinstance(definition, ast.ClassDef)
    return {
        ast.unparse(field.target): " ".join(ast.literal_eval(docstring.value).split())
        for field, docstring in itertools.pairwise(definition.body)
        if isinstance(field, ast.AnnAssign) and isinstance(docstring, ast.Expr)
    }
