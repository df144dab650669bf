"""A namespace keeps a host while it replaces its Ingress, and loses it a minute after its last use."""

import asyncio
from types import SimpleNamespace

import pytest

from control_plane.api.meta import annotations_of
from control_plane.api.resources import INGRESS_CLASSES, INGRESSES, NAMESPACES
from control_plane.controller_manager.service.host_records import RELEASE_SECONDS, HostRecords
from control_plane.lib.gateway import ingress, ingress_classes, limits
from control_plane.lib.gateway.host_ownership import OWNED_HOSTS
from tests.support import gateways
from tests.unit.control_plane.controller_manager.world import World


@pytest.fixture(autouse=True)
def run_threads_inline(monkeypatch: pytest.MonkeyPatch) -> None:
    """The fake clock does not wait for threads."""

    async def call(function, *arguments, **options):
        return function(*arguments, **options)

    monkeypatch.setattr(asyncio, "to_thread", call)


def build_world(*ingresses) -> World:
    world = World(gateway="nodes")
    metadata = {"name": ingress.CLASS, "annotations": {ingress_classes.EXCLUSIVE_HOSTS: "true"}}
    world.store(INGRESS_CLASSES, {"metadata": metadata, "spec": {"controller": ingress.CONTROLLER}})
    for name in ("first", "second"):
        world.store(NAMESPACES, {"metadata": {"name": name}})
    for namespace, host in ingresses:
        world.store(INGRESSES, gateways.ingress(host, host, {"/": "a"}, namespace=namespace))
    return world


def build_controller(context) -> HostRecords:
    return HostRecords(context, SimpleNamespace(objects_by_resource=dict), lambda _: None)


def records(world: World) -> list[str | None]:
    return [annotations_of(world.find(NAMESPACES, name, "")).get(OWNED_HOSTS) for name in ("first", "second")]


async def test_unused_host_passes_to_the_waiting_namespace_after_a_while():
    world = build_world(("first", "a.test"), ("second", "a.test"))
    async with world.running(build_controller):
        await world.clock.advance(1)
        world.remove(INGRESSES, "a.test", "first")
        await world.clock.advance(RELEASE_SECONDS - 10)
        assert records(world) == ["a.test", None]
        await world.clock.advance(20)
        assert records(world) == [None, "a.test"]


async def test_full_record_keeps_the_hosts_that_it_has(monkeypatch):
    monkeypatch.setattr(limits, "OWNED_HOSTS_BYTES", 15)
    world = build_world(("first", "b.test"), ("first", "c.test"))
    async with world.running(build_controller):
        await world.clock.advance(1)
        world.store(INGRESSES, gateways.ingress("a", "a.test", {"/": "a"}, namespace="first"))
        await world.clock.advance(1)
        assert records(world) == ["b.test c.test", None]
