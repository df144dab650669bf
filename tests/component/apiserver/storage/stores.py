"""Fixtures for a store on each backend."""

import contextlib
from collections.abc import AsyncIterator, Callable, Mapping
from pathlib import Path
from typing import Any

import pytest

from control_plane.api.meta import Object
from control_plane.apiserver.storage import factory
from control_plane.apiserver.storage.interface import Backend, Store


def attributes(obj: Object) -> tuple[Mapping[str, str], Mapping[str, str]]:
    return obj["metadata"].get("labels") or {}, {"spec.nodeName": (obj.get("spec") or {}).get("nodeName", "")}


def set_spec_field(field: str, text: str) -> Callable[[Object | None, int], Any]:
    async def transform(obj: Object | None, revision: int) -> Object:
        assert obj is not None
        return {**obj, "spec": {**obj["spec"], field: text}}

    return transform


@pytest.fixture(params=["sqlite", "etcd"])
def make_backend(request: pytest.FixtureRequest, tmp_path: Path) -> Callable[[], Backend]:
    if request.param == "sqlite":
        return lambda: factory.create_backend(datastore_url=f"sqlite://{tmp_path}/store.db")
    etcd = request.getfixturevalue("etcd")
    pki = etcd.pki
    return lambda: factory.create_backend(etcd.endpoints, pki.cafile, pki.certfile, pki.keyfile)


@contextlib.asynccontextmanager
async def running_store(backend: Backend) -> AsyncIterator[Store]:
    store = factory.create_store(backend)
    store.register("pods", attributes, namespaced=True)
    store.register("minions", attributes, namespaced=False)
    await store.start()
    try:
        yield store
    finally:
        await store.close()


@pytest.fixture
async def backend(make_backend: Callable[[], Backend]) -> Backend:
    return make_backend()


@pytest.fixture
async def store(backend: Backend) -> AsyncIterator[Store]:
    async with running_store(backend) as store:
        yield store


def names(entries: Any) -> list[str]:
    return [f"{entry.namespace}/{entry.name}" for entry in entries]
