"""Makes a template pay only for the variables that it reads.

Ansible wraps each of a task's hundreds of variables for every expression that it evaluates.
"""

from collections.abc import Iterator, Mapping
from typing import Any

from ansible._internal._templating import _jinja_bits, _lazy_containers


class _Variables(Mapping[str, Any]):
    """Moves each variable into Ansible's own lazy dictionary when it is first read."""

    def __init__(self, variables: dict[str, Any]) -> None:
        self._variables = variables.copy()
        self._wrapped = _lazy_containers._AnsibleLazyTemplateMixin._try_create({})

    def __getitem__(self, name: str) -> Any:
        if name not in self._wrapped:
            dict.__setitem__(self._wrapped, name, _lazy_containers._LazyValue(self._variables[name]))
        return self._wrapped[name]

    def __contains__(self, name: object) -> bool:
        return name in self._variables

    def __iter__(self) -> Iterator[str]:
        return iter(self._variables)

    def __len__(self) -> int:
        return len(self._variables)


def wrap_on_first_use() -> None:
    wrap_all = _jinja_bits._flatten_and_lazify_vars

    def wrap(variables: Mapping[str, Any]) -> Any:
        if type(variables) is dict and variables:
            return [_Variables(variables)]
        return [variables] if type(variables) is _Variables else wrap_all(variables)

    _jinja_bits._flatten_and_lazify_vars = wrap
