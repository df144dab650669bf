"""PyYAML's safe loader, with merge keys (`<<`) that mean what they meant up to PyYAML 6.0.3.

6.0.5 silently drops all but the last of several merge keys in a mapping. In a list of mappings, it also lets
a later one override a value that the first has inherited.
"""

from collections.abc import Hashable
from typing import Any, Final

import yaml

SafeDumper: Final[Any] = getattr(yaml, "CSafeDumper", yaml.SafeDumper)
"""Uses libyaml where PyYAML has it."""
_MERGE = "tag:yaml.org,2002:merge"


def flatten_mapping(loader: Any, node: yaml.MappingNode) -> None:
    """Replaces a mapping's merge keys with their entries. It is a loader's method of this name.

    Raises: yaml.YAMLError if something other than a mapping is merged.
    """
    sources: list[yaml.Node] = []
    for key, value in node.value:
        if key.tag == _MERGE:
            sources += reversed(value.value) if isinstance(value, yaml.SequenceNode) else [value]
        elif key.tag == "tag:yaml.org,2002:value":  # YAML 1.1 has a special type for the key `=`.
            key.tag = "tag:yaml.org,2002:str"
    node.value = [entry for entry in node.value if entry[0].tag != _MERGE]
    # Each key is kept once, so that nested merges cannot grow exponentially.
    merged: dict[Hashable, tuple[yaml.Node, yaml.Node]] = {}
    for source in sources:
        if not isinstance(source, yaml.MappingNode):
            problem = "a merge key (<<) needs a mapping or a list of mappings"
            raise yaml.constructor.ConstructorError(None, None, problem, source.start_mark)
        flatten_mapping(loader, source)
        for key, value in source.value:
            merged[(key.tag, key.value) if isinstance(key, yaml.ScalarNode) else key] = key, value
    node.value[:0] = merged.values()


class SafeLoader(getattr(yaml, "CSafeLoader", yaml.SafeLoader)):  # type: ignore[misc]  # not built in everywhere
    """Uses libyaml where PyYAML has it."""

    flatten_mapping = flatten_mapping


class _PythonLoader(yaml.SafeLoader):
    """Its errors quote the line, and deep nesting raises RecursionError instead of crashing."""

    flatten_mapping = flatten_mapping


def safe_load(text: str | bytes) -> Any:
    """Like `yaml.safe_load`. Raises: yaml.YAMLError."""
    return yaml.load(text, Loader=_PythonLoader)
