"""The import hook that applies the tables in `moved`, `renamed` and `interfaces`.

An old path yields the same module object as the current one, so classes and module state exist only once.
"""

from __future__ import annotations

import importlib
import importlib.util
import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import CodeType, ModuleType
from typing import Any, Protocol

from control_plane.compat import interfaces, keywords, members, moved, renamed

# Keyed by the current path of the parent, which is what `from old_package import old_module` asks for.
_MOVES: dict[str, str] = {}


def current_path(name: str) -> str:
    """Return the current path of a module, given any mixture of old and current names."""
    path, *parts = name.split(".")
    for part in parts:
        path = _MOVES.get(f"{path}.{part}", f"{path}.{part}")
    return path


for _old, _new in sorted(moved.MODULES.items()):
    _parent = current_path(_old.rpartition(".")[0])
    _MOVES[current_path(_old)] = importlib.util.resolve_name(_new, _parent)


class _AliasLoader(SourceFileLoader):
    """Loads an old path by importing the current one."""

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = importlib.import_module(self.name)

    def get_code(self, fullname: str) -> CodeType | None:
        """Return the code that `python -m` runs."""
        return super().get_code(self.name)


def _connect_implementations(protocol: Any, current_names: dict[str, str]) -> None:
    """Lets a subclass of a protocol implement its members under their old names."""

    def connect(subclass: Any, /, **options: object) -> None:
        super(protocol, subclass).__init_subclass__(**options)
        for old, current in current_names.items():
            is_missing = getattr(subclass, current, None) is getattr(protocol, current, None)
            if is_missing and not isinstance(next(members.definitions(subclass, old)), members.OldName):
                setattr(subclass, current, members.ReleasedOverride(old))

    protocol.__init_subclass__ = classmethod(connect)


class _OldNamesLoader(SourceFileLoader):
    """Loads a module, and adds its old names and keywords."""

    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        namespace = vars(module)
        protocols: dict[type, dict[str, str]] = {}
        # These are bound at once, because a `__getattr__` slows down every access to a module.
        for old, current in renamed.names(self.name).items():
            owner, _, member = old.rpartition(".")
            if owner:
                setattr(namespace[owner], member, members.OldName(current))
                if Protocol in namespace[owner].__bases__:
                    protocols.setdefault(namespace[owner], {})[member] = current
            else:
                namespace.setdefault(old, namespace[current])
        for protocol, current_names in protocols.items():
            _connect_implementations(protocol, current_names)
        if self.name in interfaces.ADAPTERS:
            owner, adapt = interfaces.ADAPTERS[self.name]
            adapt(namespace[owner])
        moved_names = moved.NAMES.get(self.name, {})
        for name, current_keywords in renamed.parameters(self.name).items():
            owner, _, member = name.rpartition(".")
            if owner:
                _wrap_method(namespace[owner], member, current_keywords)
            elif name not in moved_names:
                namespace[name] = keywords.accept_released_keywords(namespace[name], current_keywords)
        if moved_names:
            namespace["__getattr__"] = self._resolve

    def _resolve(self, name: str) -> object:
        if name not in moved.NAMES[self.name]:
            raise AttributeError(f"module {self.name!r} has no attribute {name!r}")
        module, _, attribute = moved.NAMES[self.name][name].rpartition(".")
        value = getattr(importlib.import_module(module or self.name), attribute)
        current_keywords = renamed.parameters(self.name).get(name)
        return keywords.accept_released_keywords(value, current_keywords) if current_keywords else value


def _wrap_method(cls: type, name: str, current_keywords: dict[str, str]) -> None:
    method = next(members.definitions(cls, name))
    if isinstance(method, members.OldName):
        setattr(cls, name, members.TranslatingOldName(method._name, current_keywords))
    else:
        setattr(cls, name, keywords.accept_released_keywords(method, current_keywords))


class Finder:
    """The entry of `sys.meta_path` for one top-level package.

    It must precede Python's own finder, which would load the modules of a moved package a second time.
    """

    def __init__(self, package: str) -> None:
        self._prefix = f"{package}."

    def find_spec(self, name: str, path: Sequence[str] | None, target: object = None) -> ModuleSpec | None:
        if not name.startswith(self._prefix):
            return None
        if (current := current_path(name)) != name:
            return _alias(name, current)
        tables = (moved.NAMES, interfaces.ADAPTERS, renamed.PARAMETERS, renamed.NAMES)
        spec = PathFinder.find_spec(name, path) if any(name in table for table in tables) else None
        if spec and isinstance(spec.loader, SourceFileLoader):
            spec.loader = _OldNamesLoader(name, spec.loader.path)
        return spec


def _alias(name: str, current: str) -> ModuleSpec | None:
    real = importlib.util.find_spec(current)
    if real is None or real.origin is None:
        return None
    spec = ModuleSpec(name, _AliasLoader(current, real.origin), origin=real.origin)
    spec.submodule_search_locations = real.submodule_search_locations
    return spec
