"""``api``: registries on a real datastore (SQLite or etcd) with a frozen clock."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from control_plane.apiserver.registry import registries
from control_plane.apiserver.storage import factory
from control_plane.apiserver.storage.interface import Backend
from control_plane.lib.clock import FakeClock
from tests.component.apiserver.registry.registry_api import Api


def make_backend(request: pytest.FixtureRequest, tmp_path: Path) -> Backend:
    if request.param == "sqlite":
        return factory.create_backend(datastore_url=f"sqlite://{tmp_path}/store.db")
    etcd = request.getfixturevalue("etcd")
    pki = etcd.pki
    return factory.create_backend(etcd.endpoints, pki.cafile, pki.certfile, pki.keyfile)


@pytest.fixture(params=["sqlite", "etcd"])
async def api(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Api]:
    clock = FakeClock()
    store = factory.create_store(make_backend(request, tmp_path))
    options = registries.RegistryOptions(
        service_cidrs=("10.96.0.0/16",), node_port_range=(30000, 30063), clock=clock
    )
    built = registries.build_registries(store, options)
    await store.start()
    try:
        await built.start()
        yield Api(store, built, clock)
    finally:
        await store.close()
