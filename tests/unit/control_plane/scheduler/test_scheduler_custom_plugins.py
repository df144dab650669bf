"""Custom scheduler plugins: their inputs, their decisions, and isolation of their failures."""

import asyncio
import importlib.metadata
import sys
import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from control_plane.component_base.flags import UsageError
from control_plane.scheduler import custom_plugins
from control_plane.scheduler.config import FLAG_SET, profile_settings, settings_from_flags
from control_plane.scheduler.config_schema import Plugin, Plugins, PluginSet, Profile
from control_plane.scheduler.custom_plugins import CustomPlugin
from tests.unit.control_plane.scheduler.cluster import Cluster, running_scheduler

EXAMPLE = Path("examples/scheduler-plugin")
CONFIG = """
apiVersion: kubescheduler.config.k8s.io/v1
kind: KubeSchedulerConfiguration
profiles:
- plugins: {multiPoint: {enabled: [{name: %s, weight: 7}]}}
  pluginConfig: [{name: %s, args: {cpus: 3}}]
"""


def write_plugin_archive(directory: Path, name: str, module: str, text: str) -> str:
    """A plugin package as it is shipped to machines."""
    path = directory / "plugins.zip"
    with zipfile.ZipFile(path, "w") as file:
        file.writestr(f"{module}.py", text)
        file.writestr(
            f"{module}-1.dist-info/METADATA", f"Metadata-Version: 2.1\nName: {module}\nVersion: 1\n"
        )
        entry = f"[{custom_plugins.GROUP}]\n{name} = {module}:{name}\n"
        file.writestr(f"{module}-1.dist-info/entry_points.txt", entry)
    return str(path)


@pytest.fixture(autouse=True)
def path() -> Iterator[None]:
    before = list(sys.path)
    yield
    sys.path[:] = before
    for name in ("rack_budget", "broken"):
        sys.modules.pop(name, None)


def load_settings(directory: Path, plugins: str, name: str = "RackBudget") -> Any:
    config = directory / "config.yaml"
    config.write_text(CONFIG % (name, name))
    return settings_from_flags(
        FLAG_SET.parse(["--kubeconfig=/k", f"--config={config}", f"--plugins={plugins}"])
    )


def test_custom_plugin_is_loaded_from_archive_by_entry_point(tmp_path: Path) -> None:
    text = (EXAMPLE / "rack_budget.py").read_text()
    loaded = load_settings(tmp_path, write_plugin_archive(tmp_path, "RackBudget", "rack_budget", text))
    profile = loaded.profiles["default-scheduler"]
    all_points = frozenset(custom_plugins.POINTS)
    assert profile.own == (CustomPlugin("RackBudget", all_points, 7, {"cpus": 3}),)
    assert custom_plugins.load(profile.own[0]).budget == 3000


def test_unknown_plugin_or_unreadable_archive_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="unknown plugin 'RackBudget'"):
        load_settings(tmp_path, "")
    with pytest.raises(UsageError, match=r"cannot read /nowhere \(--plugins\)"):
        load_settings(tmp_path, "/nowhere")


class Faulty:
    """A plugin that misbehaves as its arguments specify."""

    reason = "node(s) were too loud"

    def __init__(self, args: dict[str, Any]) -> None:
        self.args = args
        if args.get("init"):
            raise ValueError(args["init"])

    def filter(self, pod: Any, nodes: Any) -> Any:
        if self.args.get("filter") == "exit":
            sys.exit(3)
        if self.args.get("filter") == "shape":
            return np.ones(2, dtype=np.bool_)
        if self.args.get("filter") == "write":
            nodes.requested("cpu")[0] = 7
        return ~nodes.has("loud")

    def score(self, pod: Any, nodes: Any) -> Any:
        if self.args.get("score") == "raise":
            return 1 // 0
        return (
            self.args.get("score", 0) if isinstance(self.args.get("score"), int) else nodes.has("best") * 100
        )

    async def permit(self, pod: Any, node: str) -> str:
        await asyncio.sleep(0)
        if "wait" in pod.annotations:
            await asyncio.Event().wait()
        if self.args.get("permit") == "raise":
            raise OSError("no answer")
        return str(pod.annotations.get("hold", ""))


@pytest.fixture
def installed_plugins(monkeypatch: pytest.MonkeyPatch) -> None:
    entries = {
        "Faulty": importlib.metadata.EntryPoint("Faulty", f"{__name__}:Faulty", custom_plugins.GROUP),
        "Gone": importlib.metadata.EntryPoint("Gone", "no_such_module:Gone", custom_plugins.GROUP),
    }
    monkeypatch.setattr(custom_plugins, "found", lambda: entries)


def plugin(name: str = "Faulty", *points: custom_plugins.Point, **args: Any) -> CustomPlugin:
    return CustomPlugin(name, frozenset(points or custom_plugins.POINTS), 1000, args)


@pytest.mark.usefixtures("installed_plugins")
def test_custom_plugin_can_be_disabled_per_extension_point() -> None:
    enabled = PluginSet(enabled=[Plugin("Faulty", 3)])
    disabled = PluginSet(disabled=[Plugin("Faulty")])
    plugins = Plugins(multi_point=enabled, filter=disabled, permit=PluginSet(disabled=[Plugin("*")]))
    (custom,) = profile_settings(Profile(plugins=plugins)).own
    assert (custom.points, custom.weight) == (frozenset({"score"}), 3)


@pytest.mark.usefixtures("installed_plugins")
async def test_custom_plugin_runs_at_filter_score_and_permit() -> None:
    cluster = Cluster()
    cluster.node("n1", labels={"loud": ""})
    cluster.node("n2")
    cluster.node("n3", labels={"best": ""})
    async with running_scheduler(cluster, own=[plugin()]):
        cluster.pod("p", cpu="1")
        assert await cluster.scheduled_node("p") == "n3"
        cluster.pod("held", cpu="1", annotations={"hold": "not today"})
        assert await cluster.scheduled_node("held") == ""
        condition = cluster.scheduled_condition("held")
        assert (condition["reason"], condition["message"]) == (
            "Unschedulable",
            "binding rejected: Faulty: not today",
        )
        cluster.pod("large", cpu="2")
        assert await cluster.scheduled_node("large") == "n2"
        cluster.pod("next", cpu="2")
        assert await cluster.scheduled_node("next") == ""
        assert "1 node(s) were too loud" in cluster.scheduled_condition("next")["message"]
        # Whatever changes may change its mind.
        cluster.node("n1")
        await cluster.clock.advance(2)
        assert await cluster.scheduled_node("next") == "n1"


@pytest.mark.usefixtures("installed_plugins")
@pytest.mark.parametrize(
    ("args", "message"),
    [
        ({"filter": "exit"}, 'running "Faulty" filter plugin: SystemExit: 3'),
        ({"filter": "shape"}, "the result is not one boolean for each row"),
        ({"filter": "write"}, "ValueError: assignment destination is read-only"),
        ({"init": "no such rack"}, 'running "Faulty" loading plugin: ValueError: no such rack'),
        ({"permit": "raise"}, 'running "Faulty" permit plugin: OSError: no answer'),
    ],
)
async def test_custom_plugin_failure_marks_pod_with_scheduler_error(
    args: dict[str, Any], message: str
) -> None:
    cluster = Cluster()
    cluster.node("n1")
    async with running_scheduler(cluster, own=[plugin(**args)]):
        cluster.pod("p")
        assert await cluster.scheduled_node("p") == ""
        assert message in cluster.scheduled_condition("p")["message"]
        assert cluster.scheduled_condition("p")["reason"] == "SchedulerError"


@pytest.mark.usefixtures("installed_plugins")
@pytest.mark.parametrize("score", ["raise", 101, -1])
async def test_invalid_custom_plugin_score_does_not_block_scheduling(score: object) -> None:
    cluster = Cluster()
    cluster.node("n1")
    cluster.node("n2")
    async with running_scheduler(
        cluster, own=[plugin("Faulty", "score", score=score), plugin("Gone", "score")]
    ):
        cluster.pod("p")
        assert await cluster.scheduled_node("p") in ("n1", "n2")


async def test_example_plugin_keeps_racks_within_cpu_budget(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(str(EXAMPLE))
    entry = importlib.metadata.EntryPoint("RackBudget", "rack_budget:RackBudget", custom_plugins.GROUP)
    monkeypatch.setattr(custom_plugins, "found", lambda: {"RackBudget": entry})
    cluster = Cluster()
    for name, rack in (("n1", "a"), ("n2", "a"), ("n3", "b")):
        cluster.node(name, cpu="4", labels={"example.com/rack": rack})
    async with running_scheduler(cluster, own=[plugin("RackBudget", cpus=3)]):
        for number in range(3):
            cluster.pod(f"p{number}", cpu="2")
        node_names = [await cluster.scheduled_node(f"p{number}") for number in range(3)]
        assert sorted(node_name == "n3" for node_name in node_names if node_name) == [False, True]
        waiting = cluster.scheduled_condition(f"p{node_names.index('')}")["message"]
        assert "3 node(s) were in racks whose budget is used up" in waiting
        cluster.pod("later", cpu="1", annotations={"example.com/not-before": "2999-01-01T00:00:00+00:00"})
        assert await cluster.scheduled_node("later") == ""
        assert "RackBudget: not before 2999" in cluster.scheduled_condition("later")["message"]


@pytest.mark.usefixtures("installed_plugins")
async def test_pod_preempted_while_waiting_for_permit_is_requeued_at_once() -> None:
    cluster = Cluster()
    cluster.node("n1")
    async with running_scheduler(cluster, own=[plugin("Faulty", "permit")]) as scheduler:
        cluster.pod("low", annotations={"wait": ""})
        assert await cluster.scheduled_node("low") == ""
        cluster.pod("high", priority=5)
        assert await cluster.scheduled_node("high") == "n1"
        assert scheduler.queue.pending_pod_counts()["backoff"] == 1
        assert "preempted" in cluster.scheduled_condition("low")["message"]
