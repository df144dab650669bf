"""Finds uses of the names that only `control_plane.compat` keeps working.

mypy rejects them in both packages, and `find_uses` covers the code that mypy does not check. It infers no
types, so it misses the old members of an object. `pytest -p tests.support.old_names` fails a test that
uses one.
"""

from __future__ import annotations

import ast
import functools
import sys
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from control_plane.compat import finder, members, moved, renamed

TESTS_OF_THE_LAYER = ("tests/unit/test_layout.py", "tests/unit/test_released_interfaces.py")
_PACKAGES = ("control_plane", "kubeforge")
_names = functools.cache(renamed.names)
_parameters = functools.cache(renamed.parameters)


@functools.cache
def _is_old(dotted_name: str) -> bool:
    """Whether any part of a name such as `package.module.Class.member` is an old one."""
    parts = dotted_name.split(".")
    for index in range(1, len(parts)):
        module, name = ".".join(parts[:index]), parts[index]
        if (
            finder.current_path(f"{module}.{name}") != f"{module}.{name}"
            or name in moved.NAMES.get(module, ())
            or not _names(module).keys().isdisjoint((name, ".".join(parts[index : index + 2])))
        ):
            return True
    return False


def _old_keywords(function: str) -> dict[str, str]:
    module, _, name = function.rpartition(".")
    released = next((old for old, current in _names(module).items() if current == name), name)
    return _parameters(module).get(released) or _parameters(module).get(f"{name}.__init__", {})


def _imports(nodes: list[ast.AST]) -> Iterator[tuple[int, str, str]]:
    """Yields the line, the local name and the dotted name of each import from the two packages."""
    for node in nodes:
        if isinstance(node, ast.ImportFrom) and (node.module or "").startswith(_PACKAGES):
            for alias in node.names:
                yield node.lineno, alias.asname or alias.name, f"{node.module}.{alias.name}"
        elif isinstance(node, ast.Import):
            for alias in node.names:
                if alias.name.startswith(_PACKAGES):
                    yield node.lineno, alias.asname or alias.name, alias.name


def find_uses(text: str) -> set[tuple[int, str]]:
    """Returns the line and the name of each use in a Python file."""
    if not any(f"{keyword} {package}" in text for keyword in ("from", "import") for package in _PACKAGES):
        return set()
    nodes = list(ast.walk(ast.parse(text)))
    imports = list(_imports(nodes))
    local_names = {package: package for package in _PACKAGES} | {local: name for _, local, name in imports}

    def resolve(node: ast.expr) -> str:
        if isinstance(node, ast.Attribute):
            owner = resolve(node.value)
            return owner and f"{owner}.{node.attr}"
        return local_names.get(node.id, "") if isinstance(node, ast.Name) else ""

    names = {(line, name) for line, _, name in imports}
    keywords = set()
    for node in nodes:
        if isinstance(node, ast.Attribute):
            names.add((node.lineno, resolve(node)))
        elif isinstance(node, ast.Call):
            if node.keywords and (function := resolve(node.func)):
                old = _old_keywords(function).keys() & {keyword.arg for keyword in node.keywords}
                keywords |= {(node.lineno, f"{function}({keyword}=)") for keyword in old}
            match node.args:  # such as monkeypatch.setattr(module, "name", ...)
                case [owner, ast.Constant(value=str(member)), *_] if resolve(owner):
                    names.add((node.lineno, f"{resolve(owner)}.{member}"))
    return keywords | {(line, name) for line, name in names if _is_old(name)}


@pytest.fixture(autouse=True)
def _fail_on_old_members(request: pytest.FixtureRequest) -> Iterator[None]:
    uses: set[str] = set()

    def recording(method: Callable[..., object]) -> Callable[..., object]:
        def record(alias: Any, *arguments: object) -> object:
            caller = sys._getframe(1)
            if caller.f_code.co_filename.startswith(str(request.config.rootpath / "tests")):
                uses.add(f"{caller.f_code.co_filename}:{caller.f_lineno}: use {alias._name}")
            return method(alias, *arguments)

        return record

    with pytest.MonkeyPatch.context() as patch:
        for cls in (members.TranslatingOldName, members.OldName, members.Alias):
            for name in vars(cls).keys() & {"__get__", "__set__"}:
                patch.setattr(cls, name, recording(getattr(cls, name)))
        yield
    if uses and not request.node.nodeid.startswith(TESTS_OF_THE_LAYER):
        pytest.fail("\n".join(sorted(uses)), pytrace=False)
