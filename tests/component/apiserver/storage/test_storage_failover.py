"""Reads, writes and watches when etcd members crash, hang or lose responses."""

import asyncio
import contextlib
import json
import shutil
import signal
import uuid
from collections import deque
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from control_plane.api.errors import StatusError
from control_plane.apiserver.storage import cache_consistency, factory, paging, staleness
from control_plane.apiserver.storage import etcd as etcd_backend
from control_plane.apiserver.storage.cache_sync import Replica
from control_plane.apiserver.storage.interface import (
    BackendUnavailable,
    KeyExists,
    OutcomeUnknown,
    RevisionMismatch,
    Store,
    WatchEnded,
)

ROOT = "/registry/pods/default/"


def attributes(obj: dict[str, Any]) -> tuple[dict[str, str], dict[str, str]]:
    return {}, {}


def pod(name: str) -> dict[str, Any]:
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": name, "namespace": "default", "uid": str(uuid.uuid4())},
    }


def connect(etcd: Any, endpoints: list[str] | None = None) -> etcd_backend.EtcdBackend:
    pki = etcd.pki
    return etcd_backend.EtcdBackend(
        endpoints or etcd.endpoints, cafile=pki.cafile, certfile=pki.certfile, keyfile=pki.keyfile
    )


@contextlib.asynccontextmanager
async def running_store(etcd: Any, endpoints: list[str] | None = None) -> AsyncIterator[Store]:
    store = factory.create_store(connect(etcd, endpoints))
    store.register("pods", attributes, namespaced=True)
    await store.start()
    try:
        yield store
    finally:
        await store.close()


class Proxy:
    """A TCP proxy to etcd that can drop responses, or with ``freeze`` both directions, or delay responses."""

    def __init__(self, port: int) -> None:
        self._port = port
        self.drops_responses = False
        self.freeze = False
        self.response_delay = 0.0
        self.requests = 0
        self._connections: set[asyncio.StreamWriter] = set()

    async def __aenter__(self) -> Proxy:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        self.endpoint = f"https://127.0.0.1:{self._server.sockets[0].getsockname()[1]}"
        return self

    async def __aexit__(self, *_: object) -> None:
        self._server.close()
        self.drop_connections()
        await self._server.wait_closed()

    def drop_connections(self) -> None:
        for writer in self._connections:
            writer.transport.abort()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        upstream_reader, upstream_writer = await asyncio.open_connection("127.0.0.1", self._port)
        self._connections |= {writer, upstream_writer}
        try:
            await asyncio.gather(
                self._forward_bytes(reader, upstream_writer, lambda: self.freeze),
                self._forward_bytes(
                    upstream_reader,
                    writer,
                    lambda: self.freeze or self.drops_responses,
                    lambda: self.response_delay,
                ),
            )
        except OSError:
            pass  # the connection was cut
        finally:
            for stream in (writer, upstream_writer):
                stream.transport.abort()
            self._connections -= {writer, upstream_writer}

    @staticmethod
    async def _forward_bytes(
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        should_drop: Callable[[], bool],
        delay: Callable[[], float] = lambda: 0.0,
    ) -> None:
        loop = asyncio.get_running_loop()
        delayed: deque[bytes] = deque()

        def write_oldest() -> None:
            if not writer.is_closing():
                writer.write(delayed.popleft())

        while data := await reader.read(65536):
            if should_drop():
                continue
            if delay():
                delayed.append(data)
                loop.call_later(delay(), write_oldest)
            else:
                writer.write(data)
                await writer.drain()


@pytest.fixture
async def proxy(etcd: Any) -> AsyncIterator[Proxy]:
    async with Proxy(etcd.members[0].client_port) as proxy:
        yield proxy


async def test_acknowledged_writes_survive_failure_of_connected_etcd_member(etcd_cluster: Any) -> None:
    async with running_store(etcd_cluster) as store:
        acknowledged: list[str] = []
        half, enough = asyncio.Event(), asyncio.Event()
        received: list[str] = []
        store.subscribe("pods", lambda event: received.append(event.entry.name))

        async def create(worker: int) -> None:
            for index in range(10**6):
                name = f"p{worker}-{index}"
                await store.create("pods", "default", name, pod(name))
                acknowledged.append(name)
                if len(acknowledged) == 300:
                    half.set()
                if len(acknowledged) >= 900:
                    enough.set()
                    return

        workers = [asyncio.create_task(create(worker)) for worker in range(8)]
        await half.wait()
        etcd_cluster.members[0].kill()
        async with asyncio.timeout(30):
            await asyncio.gather(*workers)
        await store.wait_until_fresh()
        assert {entry.name for entry in store.scan("pods")} == set(acknowledged)
        assert sorted(received) == sorted(acknowledged)  # each once

        # The member comes back, another one dies: the third and the first carry on.
        etcd_cluster.start(etcd_cluster.members[0])
        etcd_cluster.wait(etcd_cluster.members[0])
        etcd_cluster.members[1].kill()
        await store.create("pods", "default", "after", pod("after"))
        assert (await store.get("pods", "default", "after")) is not None

    async with running_store(etcd_cluster) as restarted:
        assert {entry.name for entry in restarted.scan("pods")} == {*acknowledged, "after"}


async def test_watch_fails_over_from_unresponsive_etcd_member(etcd_cluster: Any) -> None:
    async with (
        running_store(etcd_cluster) as store,
        running_store(etcd_cluster, etcd_cluster.endpoints[1:]) as other_store,
    ):
        first = await store.create("pods", "default", "a", pod("a"))
        watch = store.watch("pods", start=first.revision)
        etcd_cluster.members[0].signal(signal.SIGSTOP)
        try:
            async with asyncio.timeout(20):
                second = await store.create("pods", "default", "b", pod("b"))
                third = await other_store.create("pods", "default", "c", pod("c"))
                assert (await store.get("pods", "default", "c")) == third
                events = [*await watch.next()]
            assert [event.entry for event in events] == [second, third]
        finally:
            etcd_cluster.members[0].signal(signal.SIGCONT)


async def test_operations_fail_without_etcd_quorum_and_recover_with_it(
    etcd_cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("control_plane.apiserver.storage.etcd._PING_SECONDS", 0.5)
    async with running_store(etcd_cluster) as store:
        for member in etcd_cluster.members[1:]:
            member.kill()
        with pytest.raises(BackendUnavailable):
            await store.ping()
        etcd_cluster.start(etcd_cluster.members[1])
        async with asyncio.timeout(20):
            await store.create("pods", "default", "a", pod("a"))
            assert (await store.get("pods", "default", "a")) is not None


async def test_etcd_that_takes_over_a_second_for_every_response_stays_usable(etcd: Any, proxy: Proxy) -> None:
    """An overloaded etcd is slow for the health probes too, which must not make it count as down."""
    async with running_store(etcd, [proxy.endpoint]) as store:
        proxy.response_delay = 1.3
        for name in ("a", "b", "c"):
            entry = await store.create("pods", "default", name, pod(name))
        assert await store.get("pods", "default", "c") == entry


@pytest.mark.parametrize("lost", ["response", "request"])
async def test_retried_etcd_write_with_ambiguous_result_raises_outcome_unknown(
    etcd: Any, proxy: Proxy, lost: str
) -> None:
    """If the request is lost, another client makes the same change. The backend cannot tell the two apart."""
    backend, direct = connect(etcd, [proxy.endpoint, etcd.endpoints[0]]), connect(etcd)
    key = ROOT + "a"
    writes = (
        lambda client, revision: client.create(key, b"1"),
        lambda client, revision: client.update(key, b"2", revision),
        lambda client, revision: client.delete(key, revision),
    )
    await direct.start()
    try:
        for write in writes:
            await backend.start()
            before = await backend.revision()
            proxy.drops_responses, proxy.freeze = True, lost == "request"
            retried = asyncio.create_task(write(backend, before))
            if lost == "request":
                await write(direct, before)
            with pytest.raises(OutcomeUnknown):
                await retried
            assert await direct.revision() == before + 1
            proxy.drops_responses = proxy.freeze = False
            await backend.close()
    finally:
        await direct.close()


async def test_retried_create_is_matched_by_uid_and_not_repeated_after_delete(
    etcd: Any, proxy: Proxy
) -> None:
    async with (
        running_store(etcd, [proxy.endpoint, etcd.endpoints[0]]) as store,
        running_store(etcd) as other_store,
    ):
        watch = other_store.watch("pods")
        proxy.drops_responses = True
        creation = asyncio.create_task(store.create("pods", "default", "a", pod("a")))
        (added,) = await watch.next()
        await other_store.delete("pods", "default", "a")
        assert (await creation).revision == added.entry.revision
        assert await other_store.get("pods", "default", "a") is None


async def test_watches_end_and_are_rejected_while_etcd_is_unreachable(
    etcd: Any, proxy: Proxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(staleness, "INTERVAL", 0.05)
    monkeypatch.setattr(staleness, "TOLERANCE", 0.1)
    async with running_store(etcd, [proxy.endpoint]) as store, asyncio.timeout(60):
        watch = store.watch("pods")
        with pytest.MonkeyPatch.context() as patcher:
            patcher.setitem(etcd_backend.EtcdBackend._call.__kwdefaults__, "total_timeout", 0.3)
            proxy.freeze = True
            with pytest.raises(WatchEnded):
                await watch.next()
        assert "cannot follow the datastore" in store.not_ready_reason()
        for request in (store.check_cache_not_stale, lambda: store.watch("pods")):
            with pytest.raises(StatusError, match="storage is") as rejected:
                request()
            assert rejected.value.code == 429
        proxy.freeze = False
        proxy.drop_connections()
        entry = await store.create("pods", "default", "a", pod("a"))
        await store.wait_until_fresh()
        assert store.not_ready_reason() == ""
        assert [event.entry for event in await store.watch("pods", start=watch.revision - 1).next()] == [
            entry
        ]


async def test_etcd_write_retry_after_lost_response_conflicts_only_if_change_differs(
    etcd: Any, proxy: Proxy
) -> None:
    """Another writer changes the key after our response was lost, or instead of our write."""
    backend, direct = connect(etcd, [proxy.endpoint, etcd.endpoints[0]]), connect(etcd)
    await direct.start()
    await backend.start()
    try:
        first = await direct.create(ROOT + "a", b"1")
        await backend.revision()
        proxy.drops_responses = True
        write = asyncio.create_task(backend.update(ROOT + "a", b"ours", first))
        async with contextlib.aclosing(direct.watch(first + 1)) as watch:  # type: ignore[type-var]
            while not await anext(watch):
                pass  # An empty batch announces a new connection.
        item, _ = await direct.get(ROOT + "a")
        assert item is not None
        assert item.value == b"ours"
        await direct.update(ROOT + "a", b"theirs, after ours", item.revision)
        for index in range(20):
            await direct.create(f"{ROOT}other{index}", b"")
        with pytest.raises(OutcomeUnknown):
            await write
        await backend.close()

        proxy.drops_responses = False
        await backend.start()
        item, _ = await direct.get(ROOT + "a")
        assert item is not None
        await backend.revision()
        proxy.freeze = True
        write = asyncio.create_task(backend.update(ROOT + "a", b"ours again", item.revision))
        await asyncio.sleep(0)
        await direct.update(ROOT + "a", b"theirs, instead of ours", item.revision)
        with pytest.raises(RevisionMismatch) as mismatch:
            await write
        assert mismatch.value.current_value is not None
        assert mismatch.value.current_value.value == b"theirs, instead of ours"
        await backend.close()

        proxy.freeze = False
        await backend.start()
        await backend.revision()
        proxy.freeze = True
        creation = asyncio.create_task(backend.create(ROOT + "b", b"ours"))
        await asyncio.sleep(0)
        await direct.create(ROOT + "b", b"theirs")
        with pytest.raises(KeyExists):
            await creation
    finally:
        await backend.close()
        await direct.close()


async def test_dropped_etcd_connection_neither_loses_nor_repeats_events(etcd: Any, proxy: Proxy) -> None:
    async with running_store(etcd, [proxy.endpoint]) as store, running_store(etcd) as other_store:
        received: list[str] = []
        store.subscribe("pods", lambda event: received.append(event.entry.name))
        for index in range(100):
            if index % 25 == 0:
                proxy.drop_connections()
            await other_store.create("pods", "default", f"p{index}", pod(f"p{index}"))
        async with asyncio.timeout(20):
            await store.wait_until_fresh()
        assert received == [f"p{index}" for index in range(100)]


async def test_cancelled_etcd_write_does_not_break_later_writes(etcd: Any) -> None:
    async with running_store(etcd) as store:
        for index in range(20):
            write = asyncio.create_task(store.create("pods", "default", f"p{index}", pod(f"p{index}")))
            await asyncio.sleep(0)
            write.cancel()
            await asyncio.gather(write, return_exceptions=True)
        await store.create("pods", "default", "last", pod("last"))
        await store.wait_until_fresh()
        assert store.peek("pods", "default", "last") is not None


async def test_unreachable_etcd_fails_startup_with_error_naming_etcd(
    etcd: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("control_plane.apiserver.storage.etcd._LIST_SECONDS", 0.3)
    store = factory.create_store(connect(etcd, ["https://127.0.0.1:1"]))
    with pytest.raises(BackendUnavailable, match="etcd"):
        await store.start()


async def test_store_reloads_after_etcd_restore_resets_revisions(etcd_cluster: Any) -> None:
    """Revisions start over, as they do after restoring a backup."""
    async with running_store(etcd_cluster) as store:
        await store.create("pods", "default", "kept", pod("kept"))
        for index in range(20):
            await store.create("pods", "default", f"lost{index}", pod(f"lost{index}"))
        received: list[tuple[str, str]] = []
        store.subscribe("pods", lambda event: received.append((event.type, event.entry.name)))
        received.clear()
        watch = store.watch("pods")
        before = store.revision
        etcd_cluster.kill()
        for member in etcd_cluster.members:
            shutil.rmtree(member.folder / member.name)
        etcd_cluster.start()
        async with running_store(etcd_cluster) as other_store:
            await other_store.create("pods", "default", "kept", pod("kept"))
        async with asyncio.timeout(20):
            with pytest.raises(StatusError):
                await watch.next()
            await store.wait_until_fresh()
        assert [entry.name for entry in store.scan("pods")] == ["kept"]
        assert store.revision < before
        assert ("DELETED", "lost3") in received
        entry = await store.create("pods", "default", "new", pod("new"))
        assert store.peek("pods", "default", "new") == entry


@pytest.mark.parametrize("is_watching", [False, True], ids=["before-the-first-stream", "during-a-stream"])
async def test_store_reloads_after_etcd_restore_whose_revision_has_caught_up(
    etcd_cluster: Any, is_watching: bool
) -> None:
    async def write_restored_data() -> None:
        async with running_store(etcd_cluster) as other_store:
            for name in ("restored", "new1", "new2", "new3"):
                await other_store.create("pods", "default", name, pod(name))

    async with running_store(etcd_cluster) as earlier_store:
        await earlier_store.create("pods", "default", "lost", pod("lost"))
    async with running_store(etcd_cluster) as store:
        if is_watching:
            async with running_store(etcd_cluster) as other_store:
                await other_store.create("pods", "default", "seen", pod("seen"))
            await store.wait_until_fresh()
        watch = store.watch("pods")
        # Nothing is awaited until the new data is written, so this store cannot see the lower revision.
        etcd_cluster.kill()
        for member in etcd_cluster.members:
            shutil.rmtree(member.folder / member.name)
        etcd_cluster.start()
        etcd_cluster.wait()
        with ThreadPoolExecutor(1) as pool:
            pool.submit(asyncio.run, write_restored_data()).result()
        async with asyncio.timeout(30):
            with pytest.raises(StatusError):
                while True:
                    await watch.next()
        assert [entry.name for entry in store.scan("pods")] == ["new1", "new2", "new3", "restored"]
        assert not store.not_ready_reason()


async def test_cache_consistency_check_accepts_a_correct_cache(etcd: Any) -> None:
    """It has cached, unregistered and unreadable values, on several pages."""
    backend = connect(etcd)
    replica = Replica(backend)
    replica.register("pods", attributes, namespaced=True)
    await replica.start()
    try:
        await backend.create(ROOT + "unreadable", b"\xff")
        await backend.create(ROOT + "a", json.dumps(pod("a")).encode())
        keys = [f"/registry/others/{number}" for number in range(paging.MAX_KEYS + 1)]
        revisions = []
        # All at once, the last writes would miss their deadline on a busy computer.
        for start in range(0, len(keys), 50):
            revisions += await asyncio.gather(
                *(backend.create(key, b"{}") for key in keys[start : start + 50])
            )
        assert await replica.revision_gate.wait_for_revision(max(revisions), 30)
        snapshot, altered = replica._snapshot(), replica._snapshot()
        await backend.delete(keys[0], revisions[0])
        assert await cache_consistency.find_difference(backend, snapshot) == ""
        altered.revisions_by_key[ROOT + "a"] -= 1
        assert (await cache_consistency.find_difference(backend, altered)).startswith(ROOT + "a ")
    finally:
        await replica.close()
