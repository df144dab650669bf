"""Every watcher sees every change once and in order. Checked against a model during etcd leader changes,
compaction and API server kills and restarts.

The model is built from the writers' responses and, if a response was lost, from what any watcher saw. All
must agree on each revision. It determines what each watcher must have seen.
"""

import asyncio
import contextlib
import http.client
import itertools
import json
import random
import signal
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import urlencode

import pytest

from tests.component.apiserver.protocol import frames
from tests.component.apiserver.protocol.interchange import compact_etcd, etcd_flags
from tests.component.apiserver.running_server import Client, Launcher, RunningServer, wait_ready
from tests.component.conftest import Etcd

NAMES = [f"map-{number}" for number in range(10)]
WRITERS = 4
WRITES = 90
END = "zz-end"
MAPS = "/api/v1/namespaces/model/configmaps"
LOST = (OSError, http.client.HTTPException)


@dataclass(frozen=True)
class Change:
    """The change at a revision. ``token`` identifies the write; a deletion has the last state's."""

    name: str
    deleted: bool
    color: str
    token: str


class ChangeHistory:
    def __init__(self) -> None:
        self._lock = threading.Lock()
        self.changes: dict[int, Change] = {}
        self.problems: list[str] = []

    def record(self, revision: int, change: Change, observer: str) -> None:
        with self._lock:
            recorded = self.changes.setdefault(revision, change)
            if recorded != change:
                self.problems.append(f"{observer} says {change} of {revision}, which is {recorded}")

    def objects_at_revision(self, revision: int) -> dict[str, tuple[int, Change]]:
        """The objects at a revision."""
        state: dict[str, tuple[int, Change]] = {}
        for rev in sorted(self.changes):
            if rev > revision:
                break
            change = self.changes[rev]
            if change.deleted:
                state.pop(change.name, None)
            else:
                state[change.name] = (rev, change)
        return state


def change_of(obj: dict[str, Any], deleted: bool = False) -> Change:
    metadata = obj["metadata"]
    return Change(metadata["name"], deleted, metadata["labels"]["color"], metadata["annotations"]["token"])


def revision_of(obj: dict[str, Any]) -> int:
    return int(obj["metadata"]["resourceVersion"])


@dataclass
class Cluster:
    """The test's API servers. Each keeps its port across restarts."""

    servers: list[RunningServer]
    turn: Any = field(default_factory=itertools.count)

    def client(self, index: int) -> Client:
        return self.servers[index % len(self.servers)].admin


class Writer(threading.Thread):
    def __init__(
        self, cluster: Cluster, expected_history: ChangeHistory, number: int, progress: Callable[[], None]
    ) -> None:
        super().__init__(name=f"writer-{number}", daemon=True)
        self._cluster, self._truth, self._number, self._progress = cluster, expected_history, number, progress
        self._random = random.Random(number)
        self.error: BaseException | None = None

    def run(self) -> None:
        try:
            for step in range(WRITES):
                self._write_random_change(f"{self._number}-{step}")
                self._progress()
        except BaseException as error:
            self.error = error

    def _write_random_change(self, token: str) -> None:
        name = self._random.choice(NAMES)
        color = self._random.choice(["red", "blue"])
        client = self._cluster.client(self._random.randrange(100))
        body = {"metadata": {"name": name, "labels": {"color": color}, "annotations": {"token": token}}}
        try:
            if self._random.random() < 0.15:
                response = client.request("DELETE", f"{MAPS}/{name}")
                deleted = response.status == 200
                if deleted:
                    self._check_deletion_status(name, response.json)
                return
            response = client.merge_patch(f"{MAPS}/{name}", body)
            if response.status == 404:
                response = client.post(MAPS, body)
        except LOST:
            return  # whether it was written is for the watchers to say
        if response.status in (200, 201):
            self._truth.record(revision_of(response.json), change_of(response.json), self.name)

    def _check_deletion_status(self, name: str, status: dict[str, Any]) -> None:
        """Does nothing: a delete returns a Status without a revision, so the watchers report it."""


class Watcher(threading.Thread):
    """Watches the collection. After a disconnect it resumes at its last revision, or relists."""

    def __init__(
        self, cluster: Cluster, expected_history: ChangeHistory, number: int, accept: str, selector: str
    ) -> None:
        super().__init__(name=f"watcher-{number} {accept[:40]} {selector}", daemon=True)
        self._cluster, self._truth, self._number = cluster, expected_history, number
        self._accept = accept
        self.selector = selector
        self._read_event = (
            frames.read_protobuf_event if accept.startswith(frames.PROTOBUF) else frames.read_json_event
        )
        #: Stretches without a gap: the list they begin with (None: none) and the events that followed.
        self.watch_sessions: list[tuple[int, dict[str, int], list[tuple[int, str, str]]]] = []
        self.disconnect_count = 0
        self.error: BaseException | None = None
        self._last = 0
        self._done = False

    def run(self) -> None:
        try:
            while not self._done:
                with contextlib.suppress(*LOST):
                    # Every second one is faithful to its server, the others go to the next one.
                    moves = self.disconnect_count if self._number % 2 else 0
                    self._list_and_watch(self._cluster.client(self._number + moves))
                self.disconnect_count += 1
        except BaseException as error:
            self.error = error

    def _build_path(self, **params: str) -> str:
        selected = {"labelSelector": self.selector} if self.selector else {}
        return MAPS + "?" + urlencode({**selected, **params})

    def _list_and_watch(self, client: Client) -> None:
        if not self._last:
            list_response = client.get(self._build_path())
            if list_response.status != 200:
                return
            listing = list_response.json
            items = {item["metadata"]["name"]: revision_of(item) for item in listing["items"]}
            self._last = int(listing["metadata"]["resourceVersion"])
            self.watch_sessions.append((self._last, items, []))
        watch_path = self._build_path(
            watch="true", resourceVersion=str(self._last), allowWatchBookmarks="true"
        )
        with client.open("GET", watch_path, headers={"Accept": self._accept}) as response:
            if response.status != 200:
                return
            while not self._done:
                event = self._read_event(response)
                if event is None or not self._handle_event(*event):
                    return

    def _handle_event(self, kind: str, obj: dict[str, Any]) -> bool:
        if kind == "ERROR":
            assert obj["code"] == 410, obj
            self._last = 0
            return False
        revision = revision_of(obj)
        assert revision >= self._last, f"{revision} after {self._last}"
        if kind != "BOOKMARK":
            assert revision > self._last, f"{revision} came twice"
            name = obj["metadata"]["name"]
            self.watch_sessions[-1][2].append((revision, kind, name))
            if kind != "DELETED" or not self.selector:
                self._truth.record(revision, change_of(obj, kind == "DELETED"), self.name)
            self._done = name == END
        self._last = revision
        return True

    def check(self, expected_history: ChangeHistory) -> list[str]:
        problems = []
        for number, (start, items, events) in enumerate(self.watch_sessions):
            state = expected_history.objects_at_revision(start)
            expected_state = {
                name: rev for name, (rev, change) in state.items() if self._matches_selector(change)
            }
            if items != expected_state:
                problems.append(f"{self.name}: the list at {start} was {items}, not {expected_state}")
            end = events[-1][0] if events else start
            if number == len(self.watch_sessions) - 1 and (not events or events[-1][2] != END):
                problems.append(f"{self.name} did not see the end")
            expected = list(self._expected_events(expected_history, start, end))
            if events != expected:
                first = next(pair for pair in itertools.zip_longest(events, expected) if pair[0] != pair[1])
                problems.append(f"{self.name}: saw {first[0]} where {first[1]} happened")
        return problems

    def _matches_selector(self, change: Change) -> bool:
        return not self.selector or change.color == "red"

    def _expected_events(self, expected_history: ChangeHistory, start: int, end: int) -> Any:
        state = {name: change for name, (_, change) in expected_history.objects_at_revision(start).items()}
        for rev in sorted(expected_history.changes):
            if not start < rev <= end:
                continue
            change = expected_history.changes[rev]
            before = state.pop(change.name, None)
            matched_before = before is not None and self._matches_selector(before)
            if change.deleted:
                if matched_before:
                    yield rev, "DELETED", change.name
                continue
            state[change.name] = change
            matches_now = self._matches_selector(change)
            if matches_now or matched_before:
                yield (
                    rev,
                    ("MODIFIED" if matched_before else "ADDED") if matches_now else "DELETED",
                    change.name,
                )


FORMS = [
    ("application/json", ""),
    ("application/json", ""),
    (frames.PROTOBUF, ""),
    (f"{frames.PROTOBUF};{frames.PARTIAL}", ""),
    ("application/json", "color=red"),
    (frames.PROTOBUF, "color=red"),
]


@pytest.mark.parametrize("disturbed", [False, True], ids=["in peace", "with everything failing in turn"])
async def test_every_watcher_sees_every_change_once_and_in_order(
    launch: Launcher, etcd_cluster: Etcd, disturbed: bool
) -> None:
    etcd = etcd_cluster
    flags = etcd_flags(etcd)
    cluster = Cluster([launch(**flags), launch(**flags)])
    assert cluster.client(0).post("/api/v1/namespaces", {"metadata": {"name": "model"}}).status == 201
    expected_history = ChangeHistory()
    written, milestones = itertools.count(1), {count: threading.Event() for count in (60, 120, 180, 240, 300)}

    def progress() -> None:
        event = milestones.get(next(written))
        if event is not None:
            event.set()

    watchers = [Watcher(cluster, expected_history, number, *form) for number, form in enumerate(FORMS)]
    writers = [Writer(cluster, expected_history, number, progress) for number in range(WRITERS)]
    for thread in (*watchers, *writers):
        thread.start()
    if disturbed:
        await inject_disruptions(launch, cluster, etcd, milestones)
    for writer in writers:
        writer.join(120)
        assert not writer.is_alive() and writer.error is None, (writer.name, writer.error)
    create_final_marker(cluster)
    for watcher in watchers:
        watcher.join(60)
        assert watcher.error is None, (watcher.name, watcher.error)
        assert not watcher.is_alive(), f"{watcher.name} has not seen the end"
    problems = expected_history.problems + [
        problem for watcher in watchers for problem in watcher.check(expected_history)
    ]
    assert not problems, "\n".join(problems)
    assert len(expected_history.changes) > 200
    if disturbed:
        assert all(watcher.disconnect_count > 1 for watcher in watchers), "nothing was disturbed"
        # A server that has started anew knows no change from before.
        assert any(len(watcher.watch_sessions) > 1 for watcher in watchers)
    final = cluster.client(1).get(MAPS).json
    state = expected_history.objects_at_revision(int(final["metadata"]["resourceVersion"]))
    assert {item["metadata"]["name"]: revision_of(item) for item in final["items"]} == {
        name: rev for name, (rev, _) in state.items()
    }


def create_final_marker(cluster: Cluster) -> None:
    """Creates a final object that every watcher sees."""
    body = {"metadata": {"name": END, "labels": {"color": "red"}, "annotations": {"token": "end"}}}
    for attempt in range(100):
        try:
            if cluster.client(attempt).post(MAPS, body).status in (201, 409):
                return
        except LOST:
            continue
    raise AssertionError("the end cannot be written")


async def inject_disruptions(
    launch: Launcher, cluster: Cluster, etcd: Etcd, milestones: dict[int, threading.Event]
) -> None:
    """Injects the faults one after another, each after a certain number of writes."""

    async def wait_for_writes(count: int) -> None:
        assert await asyncio.to_thread(milestones[count].wait, 120), f"{count} writes were not reached"

    await wait_for_writes(60)
    # One of three members at a time: one of them leads.
    for member in etcd.members:
        member.kill()
        await asyncio.to_thread(cluster.client(0).get, "/api/v1/namespaces/model")
        etcd.start(member)
        await asyncio.to_thread(etcd.wait, member)
    await wait_for_writes(120)
    await compact_etcd(etcd)
    await wait_for_writes(180)
    await asyncio.to_thread(restart_server, launch, cluster, 0, signal.SIGKILL)
    await wait_for_writes(240)
    await compact_etcd(etcd)
    await asyncio.to_thread(restart_server, launch, cluster, 1, signal.SIGTERM)
    await wait_for_writes(300)


def restart_server(launch: Launcher, cluster: Cluster, index: int, number: int) -> None:
    """Restarts the same server on the same port."""
    server = cluster.servers[index]
    server.stop(number)
    restarted = RunningServer(
        server.authority, server.folder, server.port, launch.spawn(server.port, server.flags), server.flags
    )
    launch.servers.append(restarted)
    wait_ready(restarted)
    cluster.servers[index] = restarted


def test_optimistic_updates_through_two_apiservers_are_not_lost(launch: Launcher, etcd: Etcd) -> None:
    """Optimistic updates through two servers."""
    flags = etcd_flags(etcd)
    cluster = Cluster([launch(**flags), launch(**flags)])
    path = "/api/v1/namespaces/default/configmaps"
    assert cluster.client(0).post(path, {"metadata": {"name": "counter"}, "data": {"n": "0"}}).status == 201
    failures: list[str] = []
    conflicts = itertools.count()

    def count(number: int) -> None:
        client = cluster.client(number)
        for _ in range(20):
            while True:
                item = client.get(f"{path}/counter").json
                item["data"]["n"] = str(int(item["data"]["n"]) + 1)
                response = client.request("PUT", f"{path}/counter", item)
                if response.status == 200:
                    break
                next(conflicts)
                if response.status != 409:
                    failures.append(json.dumps(response.json))
                    return

    threads = [threading.Thread(target=count, args=(number,), daemon=True) for number in range(6)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(120)
        assert not thread.is_alive()
    assert not failures
    assert cluster.client(1).get(f"{path}/counter").json["data"]["n"] == "120"
    assert next(conflicts) > 0, "nobody has met anybody: the test says nothing"
