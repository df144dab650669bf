"""The comparison of the watch cache with the datastore goes easy on the datastore."""

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest

from control_plane.apiserver.storage import cache_consistency, sqlite
from control_plane.apiserver.storage.cache_sync import Replica
from control_plane.apiserver.storage.interface import PAGE_BYTES, BackendPage, BackendUnavailable


async def test_pages_of_large_objects_are_short(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """etcd loads the values of a page even if only its keys are requested."""
    backend = sqlite.open_backend(f"sqlite://{tmp_path}/state.db?_synchronous=OFF")
    replica = Replica(backend)
    replica.register("secrets", lambda obj: ({}, {}), namespaced=True)
    await replica.start()
    try:
        for number in range(40):
            metadata = {"namespace": "a", "name": f"s{number:02}"}
            obj = {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "type": "x" * 1_000_000}
            revision = await backend.create(f"/registry/secrets/a/s{number:02}", json.dumps(obj).encode())
        assert await replica.revision_gate.wait_for_revision(revision, 30)
        limits, list_page = [], backend.list

        async def record_limit(prefix: str, **options: Any) -> BackendPage:
            limits.append(options["limit"])
            return await list_page(prefix, **options)

        monkeypatch.setattr(backend, "list", record_limit)
        assert await cache_consistency.find_difference(backend, replica._snapshot()) == ""
        assert limits[0] * 1_000_000 <= PAGE_BYTES
    finally:
        await replica.close()


async def test_check_backs_off_while_the_datastore_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    delays: list[float | None] = []
    real_timeout = asyncio.timeout

    class FailingBackend:
        async def list(self, prefix: str, **options: Any) -> BackendPage:
            if len(delays) > 10:
                raise EOFError
            raise BackendUnavailable("overloaded")

    def expire_at_once(delay: float | None) -> asyncio.Timeout:
        delays.append(delay)
        return real_timeout(0)

    monkeypatch.setattr(cache_consistency.asyncio, "timeout", expire_at_once)
    backend: Any = FailingBackend()
    checker = cache_consistency.ConsistencyChecker(
        backend, lambda: cache_consistency.Snapshot(1, {}), lambda: asyncio.sleep(0)
    )
    with pytest.raises(EOFError):
        await checker.run()
    assert delays == [300, 1, 2, 4, 8, 16, 32, 64, 128, 256, 300]
