"""Writes YAML for Kubernetes' programs, which take more words for numbers and booleans than PyYAML does."""

from typing import Any

import yaml

from control_plane.api import yaml_merges, yamlscalar


class _Dumper(yaml_merges.SafeDumper):  # type: ignore[misc]  # not built in everywhere
    """Also quotes strings such as 089, 1e3 and y."""

    def resolve(self, kind: Any, value: Any, implicit: Any) -> Any:
        tag = super().resolve(kind, value, implicit)
        if kind is yaml.ScalarNode and implicit[0] and tag == self.DEFAULT_SCALAR_TAG and not _is_text(value):
            return "tag:yaml.org,2002:float"  # Any other type makes the emitter quote a string.
        return tag


def _is_text(plain_scalar: str) -> bool:
    try:
        return isinstance(yamlscalar.resolve_scalar(None, plain_scalar), str)
    except ValueError:
        return False


def dump(document: Any, width: int = 80) -> str:
    return yaml.dump(document, Dumper=_Dumper, sort_keys=False, width=width)


def scalar(text: str) -> str:
    """Return a name for a template, with quotes only if it needs them."""
    return dump([text], width=len(text) + 80).removeprefix("- ").removesuffix("\n")
