"""Keywords, implementations and subclasses that were written for release 0.3.0 keep working."""

import asyncio
import functools
import importlib
import inspect
import operator
from pathlib import Path

import pytest

from control_plane.api import meta
from control_plane.api.structured import types
from control_plane.apiserver.admission.objects import Objects
from control_plane.apiserver.storage import space_monitor
from control_plane.compat import renamed
from control_plane.compat.keywords import accept_released_keywords
from control_plane.lib.clock import FakeClock
from control_plane.lib.grpc import connection, frames
from kubeforge.inventory import load
from kubeforge.inventory.importers import result
from kubeforge.state.remote import machines
from kubeforge.workflows.adoption import nodes
from tests.unit.control_plane.apiserver.fake_store import FakeStore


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
