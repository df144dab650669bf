"""The gateways' Role and RoleBinding follow the lifetime of their namespace."""

import asyncio

from control_plane.api.resources import ROLE_BINDINGS, ROLES
from control_plane.controller_manager.service.certificate_rbac import CertificateAccess
from tests.unit.control_plane.controller_manager.world import World


class IdleController:
    async def run(self):
        await asyncio.Event().wait()


async def test_deleted_namespace_is_forgotten_and_gets_a_role_binding_when_recreated():
    world = World()
    access = CertificateAccess(world.context.client, world.context.informers.informer(ROLES), "gateway")
    async with world.running(lambda _: IdleController()):
        for _ in range(2):
            await access.grant_access("ns", ["tls"])
            assert world.names(ROLES) == world.names(ROLE_BINDINGS) == ["gateway"]
            await world.delete_and_settle(ROLE_BINDINGS, "gateway")
            await world.delete_and_settle(ROLES, "gateway")
        assert not access._bound_namespaces


async def test_role_binding_follows_the_gateway_nodes():
    world = World()
    access = CertificateAccess(world.context.client, world.context.informers.informer(ROLES), "gateway")
    async with world.running(lambda _: IdleController()):
        for nodes, subjects in (
            (None, ["system:gateways"]),
            (frozenset("ba"), ["system:gateway:a", "system:gateway:b"]),
            (frozenset("b"), ["system:gateway:b"]),
            (None, ["system:gateways"]),
        ):
            await access.grant_access("ns", ["tls"], nodes=nodes)
            binding = await world.context.client.get(ROLE_BINDINGS, "gateway", "ns")
            assert [subject["name"] for subject in binding["subjects"]] == subjects
