"""Keywords, implementations and subclasses that were written for release 0.3.0 keep working."""

import asyncio
import functools
import importlib
import inspect
import operator
from pathlib import Path

import pytest

from control_plane.api import meta
from control_plane.api.errors import StatusError
from control_plane.api.structured import types
from control_plane.apiserver.admission.objects import Objects
from control_plane.apiserver.storage import space_monitor
from control_plane.apiserver.storage.interface import Backend
from control_plane.cloud_controller_manager.interface import Instances
from control_plane.compat import moved, renamed
from control_plane.compat.keywords import accept_released_keywords
from control_plane.lib.clock import FakeClock
from control_plane.lib.grpc import connection, frames
from control_plane.node.kube_proxy.mode import Rules
from control_plane.node.kubelet.server import tunnel
from control_plane.services.backup.targets import Target
from kubeforge.inventory import load
from kubeforge.inventory.importers import result
from kubeforge.state.remote import machines
from kubeforge.workflows.adoption import nodes
from tests.support import old_names
from tests.unit.control_plane.apiserver.fake_store import FakeStore

ROOT = Path(__file__).parents[2]


def test_every_renamed_parameter_belongs_to_an_existing_function():
    for path in renamed.PARAMETERS.modules():
        module = importlib.import_module(path)
        for name, current_keywords in renamed.parameters(path).items():
            function = operator.attrgetter(name)(module)
            assert function.__code__.co_filename.endswith("compat/keywords.py"), f"{path}.{name}"
            parameters = inspect.signature(function).parameters.keys()
            assert current_keywords and parameters >= set(current_keywords.values()), f"{path}.{name}"
            assert parameters.isdisjoint(current_keywords), f"{path}.{name}"


@pytest.mark.parametrize(
    ("table", "file_name"),
    [(renamed.NAMES, "renamed_names.txt"), (renamed.PARAMETERS, "renamed_parameters.txt")],
    ids=["names", "parameters"],
)
def test_no_line_of_a_rename_table_is_hidden_by_a_repeated_section_or_an_empty_line(table, file_name):
    lines = Path(renamed.__file__).with_name(file_name).read_text().splitlines()
    entries = [line.split() for line in lines if line and not line.startswith(("#", "["))]
    assert [row for module in table.modules() for row in table.rows(module)] == entries


def test_only_the_old_name_of_a_renamed_function_translates_keywords():
    assert not hasattr(meta.is_equivalent, "__wrapped__")
    [old_name] = [old for old, new in renamed.names(meta.__name__).items() if new == "is_equivalent"]
    assert getattr(meta, old_name)(one={"a": 1}, other={"a": 1})


def test_moved_function_accepts_its_released_keywords():
    assert types.same(one=[1], other=[1]) and not types.same([1], other=[True])


def test_keyword_wrapper_keeps_static_methods_and_class_methods():
    class Scaler:
        static = accept_released_keywords(staticmethod(lambda count: count), {"n": "count"})
        bound = accept_released_keywords(classmethod(lambda cls, count: (cls, count)), {"n": "count"})

    assert Scaler().static(n=2) == Scaler.static(2) == 2
    assert Scaler().bound(n=2) == Scaler.bound(count=2) == (Scaler, 2)


async def test_keyword_wrapper_keeps_coroutine_functions_and_their_signatures():
    async def double(count):
        return 2 * count

    wrapper = accept_released_keywords(double, {"n": "count"})
    assert inspect.iscoroutinefunction(wrapper)
    assert inspect.signature(wrapper) == inspect.signature(double)
    assert await wrapper(n=2) == await wrapper(2) == 4


def test_keyword_wrapper_keeps_the_cache_of_a_function():
    wrapper = accept_released_keywords(functools.cache(lambda count: [count]), {"n": "count"})
    assert wrapper(n=2) is wrapper(count=2)
    wrapper.cache_clear()
    assert wrapper.cache_info().currsize == 0


def test_released_timeout_of_remote_state_commands_is_the_one_in_use():
    assert inspect.signature(machines.as_root).parameters["timeout"].default == machines.TIMEOUT


def test_inventory_loads_with_its_released_keyword(tmp_path):
    path = tmp_path / "inventory.yml"
    path.write_text("all: {children: {control_plane: {hosts: {cp1: {ansible_host: 192.0.2.11}}}}}")
    assert [machine.name for machine in load.load(given=path).machines] == ["cp1"]


def test_released_and_current_keywords_can_be_mixed():
    assert result.merged(below={"a": 1, "b": 1}, overrides={"b": 2}) == {"a": 1, "b": 2}


def test_both_names_of_one_parameter_are_rejected():
    with pytest.raises(TypeError, match="both 'base' and its old name 'below'"):
        result.merged(below={}, base={}, overrides={})


def test_adoption_proxy_settings_needs_only_its_released_arguments():
    settings = nodes.proxy_settings({"mode": "nftables", "clusterCIDR": "10.244.0.0/16"}, "10.244.0.0/16")
    assert settings == {"proxy_mode": "nftables", "proxy_config": {}}


def test_store_with_current_method_names_is_not_wrapped():
    store = FakeStore()
    assert Objects(store).store is store


async def test_store_with_released_method_names_is_adapted():
    class ReleasedStore:
        revision = 7

        async def fresh(self):
            return self.revision

        def registered(self, prefix):
            return prefix == "pods"

    store = Objects(store=ReleasedStore()).store
    assert await store.wait_until_fresh() == store.revision == 7
    assert store.is_registered("pods") and not store.is_registered("widgets")
    assert await store.fence("key", ("guard", 7))


async def test_quota_monitor_accepts_backend_with_released_method_names():
    class ReleasedBackend:
        async def relieve(self):
            return "the datastore is full"

        def refused(self):
            return False

    clock = FakeClock()
    monitor = space_monitor.QuotaMonitor(ReleasedBackend(), clock)
    task = asyncio.create_task(monitor.run())
    await clock.advance(15)
    assert monitor.unready_reason == "the datastore is full"
    assert task.cancel(), "the monitor has stopped"


async def test_grpc_call_subclass_receives_messages_through_released_method_name():
    messages = []

    class ReleasedCall(connection.Call):
        def message(self, data):
            messages.append(data)

    receiver = connection.Connection(lambda _: None)
    receiver.start_call(b"", b"", True, ReleasedCall())
    receiver.data_received(frames.encode_frame(frames.DATA, 0, 1, b"\0" + frames.U32.pack(2) + b"hi"))
    assert messages == [b"hi"]


def test_protocols_keep_the_released_names_of_their_members():
    assert Backend.relieve is Backend.reclaim_space
    assert Instances.machine is Instances.instance_metadata


async def test_subclass_of_a_protocol_can_implement_the_released_names():
    class ReleasedTarget(Target):
        def __init__(self):
            self.scratch = Path("/staging")

        async def names(self):
            return ["a.db"]

    class CurrentTarget(Target):
        async def list_backup_names(self):
            return ["b.db"]

    released, current = ReleasedTarget(), CurrentTarget()
    assert released.staging_dir == released.scratch == Path("/staging")
    assert await released.list_backup_names() == await released.names() == ["a.db"]
    assert await current.list_backup_names() == await current.names() == ["b.db"]


async def test_subclass_of_a_protocol_can_inherit_the_released_names():
    class Listing:
        async def names(self):
            return ["a.db"]

    class ReleasedTarget(Listing, Target):
        pass

    assert await ReleasedTarget().list_backup_names() == ["a.db"]


@pytest.mark.parametrize("is_mixin", [False, True])
def test_override_under_a_released_name_can_call_the_default_implementation(is_mixin):
    class Renewal(object if is_mixin else Rules):
        def renew(self):
            return ["custom", super().renew()]

    class Buffer(object if is_mixin else connection.Call):
        @property
        def full(self):
            return ["custom", super().full]

    class CustomRules(Renewal, Rules):
        pass

    class CustomCall(Buffer, connection.Call):
        pass

    rules, call = CustomRules(None, None, None), CustomCall()
    assert rules.force_full_sync() == rules.renew() == ["custom", None]
    assert call.is_buffer_full == call.full == ["custom", False]

    class NewerRules(CustomRules):
        def force_full_sync(self):
            return ["newer", *super().force_full_sync()]

    assert NewerRules(None, None, None).force_full_sync() == ["newer", "custom", None]


def test_grpc_call_subclass_can_inherit_a_released_method():
    messages = []

    class Recorder:
        def message(self, data):
            messages.append(data)

    class ReleasedCall(Recorder, connection.Call):
        pass

    ReleasedCall().on_message(b"hi")
    assert messages == [b"hi"]


def test_subclass_that_overrides_a_released_protocol_member_again_is_called():
    class First(Rules):
        def renew(self):
            return ["first"]

    class Second(First):
        def renew(self):
            return [*super().renew(), "second"]

    assert Second(None, None, None).force_full_sync() == ["first", "second"]


def test_kubelet_tunnel_keeps_its_released_parser():
    data = b"POST /exec/ns/p/c?command=sh HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: SPDY/3.1\r\n\r\n"
    head = tunnel.parse_head(data)
    assert (head.path, head.query, head.is_upgrade) == ("/exec/ns/p/c", {"command": ["sh"]}, True)
    assert tunnel.parse_head(data[:-2]) is tunnel.parse_head(data.replace(b"SPDY", b"\n\nSPDY")) is None


async def test_kubelet_tunnel_keeps_its_released_switch_and_run():
    async def refuse(head, _):
        raise StatusError(403, "Forbidden", f"not {head.path}")

    async with asyncio.timeout(60), asyncio.TaskGroup() as group:

        def begin(*arguments):
            group.create_task(tunnel.run(*arguments, refuse, 60))

        server = await asyncio.get_running_loop().create_server(
            lambda: tunnel.Switch(asyncio.Protocol, begin), "127.0.0.1", 0
        )
        reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
        writer.write(b"GET /exec HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: SPDY/3.1\r\n\r\n")
        response = await reader.read()
        writer.close()
        server.close()
    assert response.startswith(b"HTTP/1.1 403 ") and response.endswith(b"not /exec")


async def test_legacy_workload_backoff_doubles_and_resets_after_twice_the_maximum() -> None:
    module = importlib.import_module("control_plane.controller_manager.workload.backoff")
    clock = FakeClock()
    backoff = module.Backoff[str](clock, first=1.0, longest=4.0)
    delays = []
    for seconds in (5, 5, 5, 25, 5):
        backoff.next("key")
        delays.append(backoff.seconds_left("key"))
        await clock.advance(seconds)
    assert delays == [1, 2, 4, 4, 1]


@pytest.mark.parametrize(
    ("module", "attribute"),
    [
        ("control_plane.kubelet.backoff", "advance"),
        ("control_plane.node.kubelet.backoff", "advance"),
        ("control_plane.apiserver.webhook.kubeconfig", "steps"),
        ("control_plane.apiserver.storage.etcd_defragmentation", "may_probe"),
        ("kubeforge.workflows.watch.backoff", "allows"),
    ],
)
def test_legacy_backoff_class_names_remain_importable(module: str, attribute: str) -> None:
    assert hasattr(importlib.import_module(module).Backoff, attribute)


def test_compatibility_tables_are_frozen():
    """Change a number only for a released name that had to move for another reason than taste."""
    rows = {
        "modules": len(moved.MODULES),
        "moved or renamed names": sum(map(len, moved.NAMES.values()))
        + sum(len(renamed.names(module)) for module in renamed.NAMES.modules()),
        "parameters": sum(len(renamed.parameters(module)) for module in renamed.PARAMETERS.modules()),
    }
    assert rows == {"modules": 404, "moved or renamed names": 6791, "parameters": 595}


def test_code_that_mypy_does_not_check_uses_no_old_name():
    uses = [
        f"{file.relative_to(ROOT)}:{line}: {name}"
        for directory in ("tests", "benchmarks", "scripts", "examples")
        for file in (ROOT / directory).rglob("*.py")
        if file.relative_to(ROOT).as_posix() not in old_names.TESTS_OF_THE_LAYER
        for line, name in sorted(old_names.find_uses(file.read_text()))
    ]
    assert uses == []


@pytest.mark.parametrize(
    ("code", "name"),
    [
        ("import control_plane.kubelet", "control_plane.kubelet"),
        ("from kubeforge import sealing", "kubeforge.sealing"),
        ("from control_plane.api.codec import ACCEPTED", "control_plane.api.codec.ACCEPTED"),
        ("from control_plane.api import memo as m; m.remembered", "control_plane.api.memo.remembered"),
        ("from control_plane.api import codec; setattr(codec, '_HEAD', 1)", "control_plane.api.codec._HEAD"),
        ("from control_plane.api.memo import Memo; Memo(most=1)", "control_plane.api.memo.Memo(most=)"),
        (
            "from kubeforge.dev import launch; launch.RunningCluster.alive",
            "kubeforge.dev.launch.RunningCluster.alive",
        ),
    ],
)
def test_old_name_check_finds_modules_names_keywords_and_members(code, name):
    assert old_names.find_uses(code) == {(1, name)}
