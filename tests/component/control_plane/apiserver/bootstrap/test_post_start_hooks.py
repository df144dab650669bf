"""The post-start hooks over the real registries and the embedded store."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from control_plane.api import errors
from control_plane.apiserver.bootstrap import hooks, kubernetes_service, namespaces, writer
from control_plane.apiserver.registry import registries
from control_plane.apiserver.storage import factory as storage
from control_plane.apiserver.storage.interface import Store
from control_plane.lib.clock import FakeClock

CIDRS = ("10.96.0.0/16",)


class ApiServer:
    """What the hooks need of one API server; several share a store here, as they share etcd."""

    def __init__(self, store: Store, all_registries: registries.Registries, address: str) -> None:
        options = hooks.BootstrapOptions(advertise_address=address, secure_port=6443, service_cidrs=CIDRS)
        self.hooks = hooks.PostStartHooks(options, store, all_registries)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        task = asyncio.create_task(self.hooks.run())
        try:
            async with asyncio.timeout(20):
                await self.hooks.all_finished_event.wait()
            yield
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)


class Cluster:
    def __init__(self, path: Path) -> None:
        self.store = storage.create_store(storage.create_backend(datastore_url=f"sqlite://{path}/store.db"))
        self.registries = registries.build_registries(
            self.store, registries.RegistryOptions(service_cidrs=CIDRS)
        )
        self.servers = [ApiServer(self.store, self.registries, f"192.0.2.{n}") for n in (1, 2)]
        self.writer = writer.Writer(self.registries)

    async def wait_for_values(self, prefix: str, namespace: str, name: str, expected: object) -> None:
        """Waits for the addresses of the endpoints or the rules of a role to become ``expected``."""
        watch = self.store.watch(prefix)
        try:
            async with asyncio.timeout(20):
                while True:
                    entry = self.store.peek(prefix, namespace, name)
                    obj = entry.decode() if entry else {}
                    actual = [a["ip"] for s in obj.get("subsets") or () for a in s["addresses"]]
                    if actual == expected or (expected is True and obj.get("rules")):
                        return
                    await watch.next()
        finally:
            watch.close()


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    cluster = Cluster(tmp_path)
    await cluster.store.start()
    await cluster.registries.start()
    yield cluster
    await cluster.store.close()


async def test_two_api_servers_bootstrap_cluster_concurrently(cluster: Cluster) -> None:
    first, second = cluster.servers
    async with first.running(), second.running():
        for name in ("default", "kube-system", "kube-public", "kube-node-lease"):
            entry = cluster.store.peek("namespaces", "", name)
            assert entry is not None and entry.decode()["status"]["phase"] == "Active"
        service = cluster.store.peek("services/specs", "default", "kubernetes")
        assert service is not None and service.decode()["spec"]["clusterIP"] == "10.96.0.1"
        await cluster.wait_for_values(
            "services/endpoints", "default", "kubernetes", ["192.0.2.1", "192.0.2.2"]
        )
        await cluster.wait_for_values("clusterroles", "", "admin", True)
        for check in first.hooks.readyz_checks().values():
            await check()
        await second.hooks.stop()
        await cluster.wait_for_values("services/endpoints", "default", "kubernetes", ["192.0.2.1"])


async def test_apiserver_restart_does_not_rewrite_bootstrapped_objects(cluster: Cluster) -> None:
    first, _ = cluster.servers
    async with first.running():
        await cluster.wait_for_values("services/endpoints", "default", "kubernetes", ["192.0.2.1"])
        for role in ("admin", "edit", "view"):
            await cluster.wait_for_values("clusterroles", "", role, True)
    before = {
        prefix: max(entry.revision for entry in cluster.store.scan(prefix))
        for prefix in ("clusterroles", "clusterrolebindings", "roles", "namespaces", "priorityclasses")
    }
    restarted = ApiServer(cluster.store, cluster.registries, "192.0.2.1")
    async with restarted.running():
        after = {prefix: max(e.revision for e in cluster.store.scan(prefix)) for prefix in before}
    assert after == before


async def test_rbac_bootstrap_restores_missing_rules_and_keeps_added_ones(cluster: Cluster) -> None:
    role = writer.RBAC["ClusterRole"]
    async with cluster.servers[0].running():
        pass
    extra = {"apiGroups": ["example.com"], "resources": ["things"], "verbs": ["get"]}
    await cluster.writer.update(role, "", "system:kube-dns", lambda current: {**current, "rules": [extra]})
    await cluster.writer.delete(role, "", "system:node-proxier")
    restarted = ApiServer(cluster.store, cluster.registries, "192.0.2.1")
    async with restarted.running():
        entry = cluster.store.peek("clusterroles", "", "system:kube-dns")
        assert entry is not None
        rules = entry.decode()["rules"]
        assert extra in rules and any("endpoints" in rule["resources"] for rule in rules)
        assert cluster.store.peek("clusterroles", "", "system:node-proxier") is not None


async def test_kubernetes_endpoints_are_not_erased_without_leases(cluster: Cluster) -> None:
    service = kubernetes_service.KubernetesService(
        kubernetes_service.ServiceOptions(
            advertise_address="192.0.2.9", secure_port=6443, service_cidrs=CIDRS, lease=False
        ),
        cluster.store,
        cluster.writer,
        cluster.servers[0].hooks._clock,
    )
    with pytest.raises(errors.StatusError, match="refusing to erase all endpoints"):
        await service._write_endpoints([])


async def test_sole_server_renews_rarely_until_another_joins_and_forgets_its_old_address(cluster):
    clock = FakeClock()

    async def start(address, is_sole):
        options = kubernetes_service.ServiceOptions(
            advertise_address=address, secure_port=6443, service_cidrs=CIDRS, is_sole=is_sole
        )
        service = kubernetes_service.KubernetesService(options, cluster.store, cluster.writer, clock)
        await service.start()
        await service.reconcile()
        await service.reconcile()
        return service

    async def count_writes(service):
        revision = cluster.store.revision
        for _ in range(20):
            await clock.advance(5)
            await service.reconcile()
        return cluster.store.revision - revision

    await namespaces.create_namespaces(cluster.writer)
    await start("192.0.2.1", is_sole=True)
    moved = await start("192.0.2.2", is_sole=True)
    await cluster.wait_for_values("services/endpoints", "default", "kubernetes", ["192.0.2.2"])
    assert await count_writes(moved) == 2
    await start("192.0.2.3", is_sole=False)
    assert await count_writes(moved) == 20
    await cluster.wait_for_values("services/endpoints", "default", "kubernetes", ["192.0.2.2", "192.0.2.3"])
