"""The public Python API in public_api.txt changes only in compatible ways, and the manual lists all of it."""

import ast
import importlib
import inspect
import operator
import re
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

from control_plane.scheduler import custom_plugins, filters, node_table, plugin_view, pod_info

PAGE = (Path(__file__).parents[2] / "docs/python-api.md").read_text()
_SECTIONS = re.findall(
    r"^\[(.+)\]\n((?:.+\n)+)", Path(__file__).with_name("public_api.txt").read_text(), re.MULTILINE
)
ENTRIES = [(module, line) for module, lines in _SECTIONS for line in lines.splitlines()]


def incompatibility(released_parameters, function):
    """Returns how a call that the released parameters allowed would now fail or differ, if at all."""
    namespace = {}
    exec(f"def released({released_parameters}): ...", namespace)
    released = list(inspect.signature(namespace["released"]).parameters.values())
    current = inspect.signature(function).parameters
    for position, old in enumerate(released):
        new = current.get(old.name)
        if new is None or new.kind not in (old.kind, new.POSITIONAL_OR_KEYWORD):
            return f"{old.name} is not accepted as before"
        if old.kind is old.POSITIONAL_OR_KEYWORD and list(current).index(old.name) != position:
            return f"{old.name} has moved"
        if old.default is not old.empty and (
            new.default is new.empty or old.default not in (..., new.default)
        ):
            return f"the default of {old.name} has changed"
    for name in current.keys() - {old.name for old in released}:
        new = current[name]
        if new.default is new.empty and new.kind not in (new.VAR_POSITIONAL, new.VAR_KEYWORD):
            return f"{name} is required"
    return None


@pytest.mark.parametrize(
    ("function", "expected"),
    [
        (lambda a, b=1, *, c=2: None, None),
        (lambda a=0, b=1, c=3, *, added=None: None, None),
        (lambda a, *, c=2: None, "b is not accepted as before"),
        (lambda a, *, b=1, c=2: None, "b is not accepted as before"),
        (lambda a, added=None, b=1, *, c=2: None, "b has moved"),
        (lambda a, b=2, *, c=2: None, "the default of b has changed"),
        (lambda a, b=1, *, c: None, "the default of c has changed"),
        (lambda a, b=1, *, c=2, added: None, "added is required"),
    ],
)
def test_signature_comparison_accepts_only_compatible_changes(function, expected):
    assert incompatibility("a, b=1, *, c=...", function) == expected


@pytest.mark.parametrize(("path", "line"), ENTRIES, ids=[re.match(r"[\w.]+", line)[0] for _, line in ENTRIES])
def test_public_name_is_compatible_with_its_release(path, line):
    module = importlib.import_module(path)
    name, rest = re.fullmatch(r"([\w.]+)(.*)", line).groups()
    if rest.startswith("("):
        assert incompatibility(rest[1:-1], operator.attrgetter(name)(module)) is None
    elif rest.startswith(" = "):
        assert getattr(module, name) == ast.literal_eval(rest[3:])
    elif rest.startswith(": "):
        scope = re.match(
            r'@pytest\.fixture(?:\(scope="(\w+)"\))?\n', inspect.getsource(getattr(module, name))
        )[1]
        assert (scope or "function") == rest[2:]
    else:
        owner, _, attribute = name.partition(".")
        cls = getattr(module, owner)
        if attribute and not inspect.isdatadescriptor(getattr(cls, attribute, None)):
            assert f"self.{attribute} = " in inspect.getsource(cls)


async def test_scheduler_calls_plugins_with_the_documented_arguments(monkeypatch):
    calls = []

    class Plugin:
        reason = "no rack"

        def __init__(self, args):
            calls.append(args)

        def filter(self, pod, nodes):
            calls.append((type(pod), type(nodes)))
            return nodes.has("rack")

        def score(self, pod, nodes):
            calls.append((type(pod), type(nodes)))
            return 7

        async def permit(self, pod, node):
            calls.append((type(pod), node))
            return "not now"

    monkeypatch.setattr(custom_plugins, "found", lambda: {"P": SimpleNamespace(load=lambda: Plugin)})
    [plugin] = custom_plugins.resolve_enabled_plugins({"multiPoint": {"P": 1}}, {}, {"P": {"a": 1}})
    runner = plugin_view.PluginRunner(plugin)
    view = filters.View(node_table.NodeTable(), lambda _: {}, None)
    view.table.set_node({"metadata": {"name": "n"}})
    info = pod_info.parse(
        pod_info.slim_pod({"metadata": {"name": "p", "uid": "u"}, "spec": {"containers": []}})
    )
    assert runner.has_filter and runner.has_score and runner.has_permit
    assert list(runner.run_filter(view, info)) == ["no rack"]
    assert np.max(runner.score(view, info, view.table.live_rows_mask)) == 7
    assert await runner.permit(info, "n") == "not now"
    pod, nodes = plugin_view.Pod, plugin_view.Nodes
    assert calls == [{"a": 1}, (pod, nodes), (pod, nodes), (pod, "n")]


def test_page_lists_every_public_name():
    code = " ".join(re.findall(r"`([^`\n]+)`", PAGE))
    names = {
        name
        for path, line in ENTRIES
        if " = " not in line
        for name in (path, *re.match(r"[\w.]+", line)[0].split("."))
        if not name.startswith("__")
    }
    assert [name for name in sorted(names) if not re.search(rf"\b{re.escape(name)}\b", code)] == []
