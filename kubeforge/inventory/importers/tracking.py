"""A view of a parsed file that records which values were read; pure.

Importers get values only through this view, and `unread` lists all others. A value of an unexpected type
stays unread. A collection counts as read only through its items, so an unknown key inside it is listed too.
"""

import copy
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any

Keys = tuple[str | int, ...]
_BOOLEANS = {"true": True, "yes": True, "on": True, "1": True}
_BOOLEANS |= {"false": False, "no": False, "off": False, "0": False}


def is_empty(value: Any) -> bool:
    return value in (None, "", {}, [])


def as_text(value: Any) -> str:
    """Return a scalar as it is written on a command line."""
    return str(value).lower() if isinstance(value, bool) else "" if value is None else str(value)


class TrackedValue:
    """One value in a document. `document["a.b"]` is a nested value, which need not exist.

    Args:
        name: the prefix of the names that `unread_values` reports.
        evaluate: returns the real value of a top-level key when it is first used. Ansible's variables are
            templates, and evaluating one that nobody needs may fail or have side effects.
    """

    def __init__(self, content: Any, name: str = "", evaluate: Callable[[str], Any] | None = None) -> None:
        self.value = dict(content) if evaluate else content
        """The value. Looking at it does not count as reading it."""
        self._name = name
        self._evaluate_variable = evaluate
        self._key_path: Keys = ()
        self._read_keys: set[Keys] = set()
        self._opened_keys: set[Keys] = {()}
        self._reject_reasons: dict[Keys, str] = {}
        self._evaluated_names: set[str] = set()

    def __getitem__(self, path: str) -> TrackedValue:
        node = self
        for key in path.split("."):
            node = node._get_member(key)
        return node

    def __bool__(self) -> bool:
        return not is_empty(self.value)

    def _get_member(self, key: str) -> TrackedValue:
        if not isinstance(self.value, Mapping) or key not in self.value:
            return self._child(key, None)
        if self._evaluate_variable and isinstance(self.value, dict) and key not in self._evaluated_names:
            self._evaluated_names.add(key)
            self.value[key] = self._evaluate_variable(key)
        return self._child(key, self.value[key])

    def _child(self, key: str | int, value: Any) -> TrackedValue:
        child = copy.copy(self)
        child.value, child._key_path, child._evaluate_variable = value, (*self._key_path, key), None
        return child

    @property
    def name(self) -> str:
        """The path, such as `spec.hosts[1].role`. List items count from 1."""
        path = "".join(f"[{key}]" if isinstance(key, int) else f".{key}" for key in self._key_path)
        return f"{self._name}{path}".removeprefix(".")

    @property
    def evaluated_names(self) -> frozenset[str]:
        """The top-level keys that have been evaluated."""
        return frozenset(self._evaluated_names)

    def items(self) -> list[TrackedValue]:
        """Return the items of a list."""
        values = self.value if isinstance(self.value, list) else ()
        return [self._child(number, value) for number, value in enumerate(values, start=1)]

    def entries(self) -> dict[str, TrackedValue]:
        """Return the entries of a mapping."""
        values = self.value if isinstance(self.value, Mapping) else {}
        return {str(key): self._child(str(key), value) for key, value in values.items()}

    def read_whole_value(self) -> Any:
        """Read the value with everything in it. The caller must carry all of it over."""
        self._read_keys.add(self._key_path)
        self._mark_parents_opened()
        return self.value

    def _mark_parents_opened(self) -> None:
        if self:
            self._opened_keys.update(self._key_path[:length] for length in range(len(self._key_path)))

    def read_scalar(self, *, only: Collection[Any] = ()) -> Any:
        """Read a string, number or boolean. Anything else, or a value outside `only`, gives None."""
        if isinstance(self.value, Mapping | list) or (only and self.value not in only):
            return None
        return self.read_whole_value()

    def read_text(self) -> str:
        return as_text(self.read_scalar())

    def read_boolean(self, *, default: bool = False) -> bool:
        """Read a boolean in any of Ansible's spellings."""
        text = as_text(self.value).lower()
        if text in _BOOLEANS:
            self.read_whole_value()
        return _BOOLEANS.get(text, default)

    def read_strings(self) -> list[str]:
        """Read a list of strings, or a single string."""
        return [text for item in self.items() or [self] if (text := item.read_text())]

    def read_comma_separated(self) -> list[str]:
        """Read strings that may each be a comma-separated list."""
        return [item.strip() for text in self.read_strings() for item in text.split(",") if item.strip()]

    def accept_if_one_of(self, *values: Any) -> None:
        """Read the value only if it is one that KubeForge implements without a setting."""
        if self.value in values:
            self.read_whole_value()

    def reject(self, reason: str) -> None:
        """List the value as unread, with a reason."""
        self._reject_reasons[self._key_path] = reason
        self._mark_parents_opened()

    def unread_values(self) -> Iterator[tuple[str, str]]:
        """Yield the name of each value that was not read, with the reason if one was given."""
        if self.value is not None and self._key_path in self._reject_reasons:
            yield self.name, self._reject_reasons[self._key_path]
        elif self._key_path not in self._read_keys and self._has_content():
            children = [*self.items(), *self.entries().values()]
            if children and self._key_path in self._opened_keys:
                for child in children:
                    yield from child.unread_values()
            else:
                yield self.name, ""

    def _has_content(self) -> bool:
        entries = self.entries().values()
        return any(entry._has_content() for entry in entries) if entries else bool(self)
