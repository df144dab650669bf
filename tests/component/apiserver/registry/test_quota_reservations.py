"""A request that stalls between its quota reservation and its write cannot exceed the quota."""

import asyncio

import pytest

from control_plane.api.errors import StatusError
from control_plane.api.meta import Object
from control_plane.apiserver.admission import objects
from control_plane.apiserver.admission.plugins import resource_quota
from control_plane.apiserver.admission.quota import status
from tests.component.apiserver.registry.registry_api import Api
from tests.unit.control_plane.apiserver.admission.chain_server import admission_attributes


class QuotaNamespace:
    """Has a quota of one node port. ``during_stall`` runs between a request's admission and its write."""

    def __init__(self, api: Api) -> None:
        self.api = api
        self._plugin = resource_quota.ResourceQuota(objects.Objects(api.store))
        self._controller = status.QuotaStatusController(api.store, api.clock)

    async def recount(self) -> None:
        await self.api.clock.advance(status.IDLE_SECONDS + 1)
        await self._controller.recount_dirty_namespaces()

    async def used_node_ports(self) -> str:
        return (await self.api.get("resourcequotas", "q"))["status"]["used"]["services.nodeports"]

    async def write(self, verb: str, name: str, during_stall=lambda: asyncio.sleep(0)) -> None:
        """Creates a NodePort Service, or turns a ClusterIP Service into one."""
        context, registry = self.api.context(), self.api.registry("services")

        async def admit(new: Object, old: Object | None) -> None:
            attributes = admission_attributes(
                "UPDATE" if old else "CREATE", "services", new, old, namespace="default"
            )
            attributes.context = context
            await self._plugin.validate(attributes)
            await during_stall()

        async def replace(_: Object | None) -> Object:
            obj = service(name, "NodePort")
            registry.apply_defaults(obj)
            return obj

        if verb == "create":
            await registry.create(context, "default", "", await replace(None), admit)
        else:
            await self.api.create("services", service(name, "ClusterIP"))
            await registry.update(context, "default", name, replace, admit)


def service(name: str, kind: str) -> Object:
    return {"metadata": {"name": name}, "spec": {"type": kind, "ports": [{"port": 80}]}}


@pytest.fixture
async def namespace(api: Api) -> QuotaNamespace:
    namespace = QuotaNamespace(api)
    await api.create(
        "resourcequotas", {"metadata": {"name": "q"}, "spec": {"hard": {"services.nodeports": "1"}}}
    )
    await namespace.recount()
    return namespace


@pytest.mark.parametrize("verb", ["create", "update"])
async def test_stalled_write_is_rejected_after_resource_quota_is_used_up(
    namespace: QuotaNamespace, verb: str
) -> None:
    async def recount_concurrently() -> None:
        await namespace.recount()
        await namespace.write("create", "fast")

    with pytest.raises(StatusError, match="exceeded quota"):
        await namespace.write(verb, "slow", recount_concurrently)
    await namespace.recount()
    assert await namespace.used_node_ports() == "1"


@pytest.mark.parametrize("verb", ["create", "update"])
async def test_stalled_write_reserves_resource_quota_again_if_still_free(
    namespace: QuotaNamespace, verb: str
) -> None:
    stalls = [namespace.recount]
    await namespace.write(verb, "slow", lambda: stalls.pop()() if stalls else asyncio.sleep(0))
    assert await namespace.used_node_ports() == "1"


@pytest.mark.parametrize("verb", ["create", "update"])
async def test_repeatedly_invalidated_quota_reservation_returns_409(
    namespace: QuotaNamespace, verb: str
) -> None:
    with pytest.raises(StatusError, match="the quota was recalculated") as raised:
        await namespace.write(verb, "slow", namespace.recount)
    assert (raised.value.code, await namespace.used_node_ports()) == (409, "0")
