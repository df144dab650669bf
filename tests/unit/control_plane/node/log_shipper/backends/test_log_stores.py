"""Lines reach each kind of log backend in its own format, whatever it responds in the meantime."""

import asyncio
import contextlib
import json
import ssl
import types
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest
import uvloop

from control_plane.component_base import serving
from control_plane.lib.clock import FakeClock, RealClock
from control_plane.node.log_shipper import journal, lines, records, shipping, spool
from control_plane.node.log_shipper.backends import elasticsearch, interface, loki, syslog
from tests.support import log_stores
from tests.support.waiting import eventually

LABELS = {"app.kubernetes.io/name": "shop", "quoted": 'a "b" ] \\'}
SOURCE = records.Source(namespace="default", pod="web-1", container="app", labels=LABELS)
TIME = 1_798_185_600_123_456_789


def log_record(text: str, number: int = 0) -> records.Record:
    return records.Record(TIME + number, "stderr", text, SOURCE, f"default_web-1_0/app:1:{number}")


class Clock(RealClock):
    """Never waits. ``slept`` records the requested sleeps, and ``meanwhile`` runs during them."""

    def __init__(self) -> None:
        self.sleep_durations: list[float] = []
        self.during_request: Callable[[], None] = lambda: None

    async def sleep(self, seconds: float) -> None:
        self.sleep_durations.append(seconds)
        self.during_request()
        await asyncio.sleep(0)


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.mark.parametrize("loop", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
@pytest.mark.parametrize("kind", ["loki", "syslog"])
def test_log_backend_with_custom_ca_is_reachable_only_with_that_ca(
    kind: str, loop: Callable[..., object], tmp_path: Path
) -> None:
    certificate, key = serving.generate_self_signed_certificate("localhost")
    (tmp_path / "server.pem").write_bytes(certificate + key)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "server.pem")
    server = {"loki": log_stores.Loki, "syslog": log_stores.Syslog}[kind](context=context)
    url = f"{'https' if kind == 'loki' else 'tls'}://127.0.0.1:{server.port}"
    backend_class: Callable[..., interface.Backend] = {"loki": loki.Loki, "syslog": syslog.Syslog}[kind]

    async def send() -> None:
        backend_with_ca = backend_class(settings(kind, 0, url=url, ca=certificate.decode()), "w1")
        backend_without_ca = backend_class(settings(kind, 0, url=url), "w1")
        try:
            await backend_with_ca.send([log_record("one")])
            await backend_with_ca.send([log_record("two", 1)])
            with pytest.raises(interface.Unavailable, match="certificate"):
                await backend_without_ca.send([log_record("three", 2)])
        finally:
            await backend_with_ca.close()
            await backend_without_ca.close()

    try:
        loop(send())
        eventually(lambda: server.texts == ["one", "two"], "both are read")
    finally:
        server.close()


def settings(store: str, port: int, **overrides: object) -> interface.Settings:
    scheme = {"syslog": "tcp"}.get(store, "http")
    fields = {
        "store": store,
        "url": f"{scheme}://127.0.0.1:{port}",
        "labels": {"cluster": "one"},
        **overrides,
    }
    return interface.Settings(**fields)  # type: ignore[arg-type]


@contextlib.asynccontextmanager
async def run_shipper(
    store: interface.Backend, directory: Path, clock: Clock, *texts: str
) -> AsyncIterator[shipping.Shipper]:
    """A log shipper for a container that has written these lines."""
    log = directory / "pods/default_web-1_0/app/0.log"
    log.parent.mkdir(parents=True, exist_ok=True)
    with log.open("a") as file:
        for number, text in enumerate(texts):
            file.write(f"2026-12-21T08:00:00.{number:09}Z stdout F {text}\n")
    files = spool.Spool(str(directory / "pods"), str(directory / "spool"))
    files.load(shipping.load(str(directory / "positions.json")).files)
    files.scan_log_files()
    try:
        yield shipping.Shipper(store, files, None, str(directory / "positions.json"), clock)
    finally:
        await store.close()


async def test_loki_gets_streams_with_sanitized_labels() -> None:
    server = log_stores.Loki()
    store = loki.Loki(settings("loki", server.port, username="me", password="pw", tenant="team"), "w1")
    try:
        await store.send([log_record("one"), log_record("two \u20ac", 1)])
        await store.send([log_record("one")])  # the same again
    finally:
        await store.close()
        server.close()
    assert server.texts == ["one", "two \u20ac"]
    assert server.lines[0][1] == {
        "app_kubernetes_io_name": "shop",
        "quoted": LABELS["quoted"],
        "cluster": "one",
        "node": "w1",
        "namespace": "default",
        "pod": "web-1",
        "container": "app",
        "stream": "stderr",
        "time": str(TIME),
    }
    assert server.requests[0]["Authorization"] == "Basic bWU6cHc="
    assert server.requests[0]["X-Scope-OrgID"] == "team"


@pytest.mark.parametrize(
    "error",
    [
        (403, "cluster_block_exception"),
        (403, "security_exception"),
        (404, "index_not_found_exception"),
        (400, "index_closed_exception"),
        (400, "validation_exception"),
        (400, "illegal_argument_exception"),
        (400, "invalid_index_name_exception"),
        (507, "circuit_breaking_exception"),
    ],
)
async def test_elasticsearch_lines_are_kept_while_the_index_cannot_be_written(error):
    server = log_stores.Elasticsearch()
    store = elasticsearch.Elasticsearch(settings("elasticsearch", server.port), "w1")
    batch = [log_record(str(number), number) for number in range(3)]
    server.blocked = error
    try:
        with pytest.raises(interface.Unavailable, match=f"3 of 3 lines must be retried: .*{error[1]}"):
            await store.send(batch)
        server.blocked = None
        await store.send(batch)
    finally:
        await store.close()
        server.close()
    assert sorted(server.texts) == ["0", "1", "2"]


async def test_elasticsearch_indexes_each_line_once_and_retries_throttled_lines() -> None:
    server = log_stores.Elasticsearch()
    store = elasticsearch.Elasticsearch(settings("elasticsearch", server.port, token="key"), "w1")
    batch = [log_record(str(number), number) for number in range(5)]
    server.full = 2
    try:
        with pytest.raises(interface.Unavailable, match=r"2 of 5 lines must be retried: .*rejected"):
            await store.send(batch)
        await store.send(batch)
        await store.send(batch)  # as after a crash
        with pytest.raises(interface.Rejected, match="failed to parse") as raised:
            await store.send([log_record("unfit", 8), log_record("fit", 9)])
    finally:
        await store.close()
        server.close()
    assert sorted(server.texts) == ["0", "1", "2", "3", "4", "fit"]
    assert raised.value.line_count == 1
    assert server.requests[0]["path"] == "/logs-kubernetes-default/_bulk"
    assert server.requests[0]["Authorization"] == "ApiKey key"
    document = next(document for document in server.documents.values() if document["message"] == "0")
    assert document["@timestamp"] == "2026-12-25T08:00:00.123456Z"
    assert document["kubernetes"]["labels"] == {"app_kubernetes_io/name": "shop", "quoted": LABELS["quoted"]}


async def test_syslog_messages_follow_rfc_5424() -> None:
    server = log_stores.Syslog()
    store = syslog.Syslog(settings("syslog", server.port), "w1")
    try:
        await store.send([log_record("one\ntwo"), log_record("\u20ac", 1)])
        # Its machine has them; it reads when it comes to it.
        await asyncio.to_thread(eventually, lambda: len(server.lines) == 2, "both are read")
    finally:
        await store.close()
        server.close()
    assert server.malformed == []
    assert server.texts == ["one\ntwo", "\u20ac"]
    parsed = server.lines[0][1]
    assert (parsed["priority"], parsed["host"], parsed["pod"], parsed["cluster"]) == (
        27,
        "w1",
        "web-1",
        "one",
    )


@pytest.mark.parametrize(
    "fault",
    [
        pytest.param((429, b"ingestion rate limit exceeded"), id="busy"),
        pytest.param((503, b"empty ring"), id="starting"),
        pytest.param((401, b"no org id"), id="login"),
        pytest.param((400, b"The plain HTTP request was sent to HTTPS port"), id="bad-request"),
        pytest.param((413, b"413 Request Entity Too Large"), id="everything-too-large"),
    ],
)
async def test_log_lines_are_retried_with_backoff_while_backend_fails(
    tmp_path: Path, clock: Clock, fault: log_stores.Answer
) -> None:
    server = log_stores.Loki()
    server.fault = lambda: fault

    def recover() -> None:
        assert str(fault[0]) in sender.delivery_error
        if len(clock.sleep_durations) == 4:
            server.fault = None

    clock.during_request = recover
    async with run_shipper(
        loki.Loki(settings("loki", server.port), "w1"), tmp_path, clock, "a", "b"
    ) as sender:
        await sender.ship_batch()
    server.close()
    assert server.texts == ["a", "b"]
    assert sender.delivery_error == ""
    assert (
        clock.sleep_durations == sorted(clock.sleep_durations) and len(clock.sleep_durations) == 4
    )  # longer and longer


async def test_oversized_log_batch_is_split(tmp_path: Path, clock: Clock) -> None:
    class SizeLimitedLoki(log_stores.Loki):
        def ingest(self, path: str, body: bytes) -> log_stores.Answer:
            return super().ingest(path, body) if len(body) < 2000 else (413, b"too large")

    server = SizeLimitedLoki()
    texts = [f"{number}{'x' * 500}" for number in range(9)] + ["y" * 3000]
    async with run_shipper(loki.Loki(settings("loki", server.port), "w1"), tmp_path, clock, *texts) as sender:
        await sender.ship_batch()
    server.close()
    assert server.texts == texts[:-1]  # the last one alone is too long, and keeps nobody waiting


async def test_log_lines_rejected_as_too_old_do_not_block_newer_ones(tmp_path: Path, clock: Clock) -> None:
    server = log_stores.Loki()
    server.oldest = records.parse_rfc3339_nanos("2026-12-21T08:00:00.000000001Z")
    async with run_shipper(
        loki.Loki(settings("loki", server.port), "w1"), tmp_path, clock, "old", "new"
    ) as sender:
        await sender.ship_batch()
    server.close()
    assert server.texts == ["new"] and sender.delivery_error == ""


async def test_log_positions_survive_shipper_restart(tmp_path: Path, clock: Clock) -> None:
    server = log_stores.Elasticsearch()
    for texts in (("a", "b"), ("c",)):
        store = elasticsearch.Elasticsearch(settings("elasticsearch", server.port), "w1")
        async with run_shipper(store, tmp_path, clock, *texts) as sender:
            await sender.ship_batch()
    server.close()
    assert server.texts == ["a", "b", "c"]
    assert len(server.requests) == 2
    (tmp_path / "positions.json").write_text("{")
    assert shipping.load(str(tmp_path / "positions.json")) == shipping.Positions()


def test_journal_entry_has_unit_and_cursor() -> None:
    raw = (
        b'{"__CURSOR":"s=1;i=2","__REALTIME_TIMESTAMP":"1798185600123456","MESSAGE":[104,105,255],'
        b'"_SYSTEMD_UNIT":"kubelet.service"}\n'
    )
    parsed = journal.parse_entry(raw)
    assert parsed is not None
    record, cursor = parsed
    assert (record.text, record.source.unit, cursor) == ("hi\ufffd", "kubelet", "s=1;i=2")
    assert record.time == 1_798_185_600_123_456_000
    of_systemd = raw.replace(
        b'"_SYSTEMD_UNIT":"kubelet.service"', b'"_SYSTEMD_UNIT":"init.scope","UNIT":"etcd.service"'
    )
    assert (systemd_entry := journal.parse_entry(of_systemd)) and systemd_entry[0].source.unit == "etcd"
    assert journal.parse_entry(b"-- No entries --\n") is None


@pytest.mark.parametrize(("age", "more"), [(60, True), (0, False)], ids=["backlog", "fresh"])
async def test_a_journal_backlog_is_sent_without_pausing(
    age: int, more: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(spool, "BATCH", 4)
    clock = FakeClock()
    units = journal.Journal(["kubelet"], "", clock)
    for text in ("one", "two"):
        units._buffer_record(log_record(text)._replace(time=int((clock.now().timestamp() - age) * 1e9)), text)
    server = log_stores.Loki()
    store = loki.Loki(settings("loki", server.port), "w1")
    files = spool.Spool(str(tmp_path / "pods"), str(tmp_path / "spool"))
    sender = shipping.Shipper(store, files, units, str(tmp_path / "positions.json"), clock)
    try:
        assert (await sender.ship_batch(), units.cursor) == (more, "one")
        assert (await sender.ship_batch(), units.cursor) == (False, "two")
    finally:
        await store.close()
        server.close()


@pytest.mark.parametrize(("texts", "succeeds"), [(["unfit"], False), (["unfit", "fit"], True)])
async def test_log_shipper_success_time_advances_only_when_line_is_accepted(
    tmp_path, clock, monkeypatch, texts, succeeds
):
    times = []
    monkeypatch.setattr(shipping, "_success", types.SimpleNamespace(set=times.append))
    with contextlib.closing(log_stores.Elasticsearch()) as server:
        backend = elasticsearch.Elasticsearch(settings("elasticsearch", server.port), "w1")
        async with run_shipper(backend, tmp_path, clock) as sender:
            await sender._deliver_with_retries(
                [log_record(text, number) for number, text in enumerate(texts)]
            )
    assert bool(times) == succeeds


@pytest.mark.parametrize("old_count", [1, 30, 100])
async def test_loki_rejections_are_counted_exactly(old_count: int) -> None:
    with contextlib.closing(log_stores.Loki()) as server:
        server.oldest = TIME + old_count
        backend = loki.Loki(settings("loki", server.port), "w1")
        with pytest.raises(interface.Rejected) as raised:
            await backend.send([log_record(str(number), number) for number in range(100)])
        await backend.close()
    assert (raised.value.line_count, len(server.texts)) == (old_count, 100 - old_count)


async def test_backlog_that_loki_finds_too_old_costs_one_request() -> None:
    response = b"has timestamp too old: x, oldest acceptable timestamp is: 2030-01-01T00:00:00Z"
    with contextlib.closing(log_stores.Loki()) as server:
        server.fault = lambda: (400, response)
        backend = loki.Loki(settings("loki", server.port), "w1")
        with pytest.raises(interface.Rejected) as raised:
            await backend.send([log_record(str(number), number) for number in range(100)])
        await backend.close()
    assert (raised.value.line_count, len(server.requests)) == (100, 1)


async def test_elasticsearch_rejection_is_counted_although_other_lines_are_retried() -> None:
    batch = [log_record("throttled"), log_record("unfit", 1)]
    with contextlib.closing(log_stores.Elasticsearch()) as server:
        server.full = 1
        backend = elasticsearch.Elasticsearch(settings("elasticsearch", server.port), "w1")
        with pytest.raises(interface.Unavailable):
            await backend.send(batch)
        with pytest.raises(interface.Rejected) as raised:
            await backend.send(batch)
        await backend.close()
    assert (raised.value.line_count, server.texts) == (1, ["throttled"])


@pytest.mark.parametrize("character", ["\xe9", "\u20ac", "\U0001f600"], ids=["2-bytes", "3-bytes", "4-bytes"])
@pytest.mark.parametrize("part_size", [16384, 300_000, 1 << 20])
async def test_long_lines_are_cut_between_characters(tmp_path, clock, character, part_size):
    text = "x" + character * (700_000 // len(character.encode()))
    data = text.encode()
    log = tmp_path / "pods/default_web-1_0/app/0.log"
    log.parent.mkdir(parents=True)
    with log.open("wb") as file:
        for start in range(0, len(data), part_size):
            tag = b"P" if start + part_size < len(data) else b"F"
            file.write(
                b"2026-12-21T08:00:00.%09dZ stdout %s %s\n" % (start, tag, data[start : start + part_size])
            )
    with contextlib.closing(log_stores.Elasticsearch()) as server:
        backend = elasticsearch.Elasticsearch(settings("elasticsearch", server.port), "w1")
        async with run_shipper(backend, tmp_path, clock) as sender:
            for _ in range(10):
                await sender.ship_batch()
    is_complete = "".join(server.texts) == text
    assert is_complete and max(len(piece.encode()) for piece in server.texts) <= lines.MAX_LINE_BYTES


def parsing_error(reason: str) -> tuple[int, bytes]:
    item = {"status": 400, "error": {"type": "mapper_parsing_exception", "reason": reason}}
    return 200, json.dumps({"items": [{"create": item}]}).encode()


_NOT_AN_OBJECT = "object mapping for [{}] tried to parse field [x] as object, but found a concrete value"
_WRONG_TYPE = (
    "failed to parse field [{}] of type [{}] in document with id 'a'. Preview of field's value: '{}'"
)


@pytest.mark.parametrize(
    ("reason", "is_dropped"),
    [
        pytest.param(_NOT_AN_OBJECT.format("kubernetes.labels.app"), True, id="pod-label"),
        pytest.param(_NOT_AN_OBJECT.format("json.user"), True, id="json-object"),
        pytest.param(_WRONG_TYPE.format("json.level", "long", "warn"), True, id="json-value"),
        pytest.param(_WRONG_TYPE.format("status", "long", "ana"), True, id="extracted-value"),
        pytest.param(_WRONG_TYPE.format("site", "long", "north"), False, id="set-by-the-pipeline"),
        pytest.param(_WRONG_TYPE.format("host", "keyword", "{name=w1}"), False, id="our-field"),
        pytest.param(_WRONG_TYPE.format("@timestamp", "long", "2026"), False, id="timestamp"),
        pytest.param(_WRONG_TYPE.format("message", "date", "warn"), False, id="message-detected-as-date"),
        pytest.param(_NOT_AN_OBJECT.format("message"), False, id="message-is-an-object"),
    ],
)
async def test_mapping_conflict_drops_a_line_only_if_the_field_came_from_it(reason, is_dropped) -> None:
    line = log_record('{"level":"warn","user":"ana","host":"db","message":"2026"}')
    with contextlib.closing(log_stores.Elasticsearch()) as server:
        server.fault = lambda: parsing_error(reason)
        backend = elasticsearch.Elasticsearch(settings("elasticsearch", server.port), "w1")
        with pytest.raises(interface.Rejected if is_dropped else interface.Unavailable):
            await backend.send([line])
        await backend.close()


async def test_search_for_rejected_lines_continues_after_loki_limits_the_rate() -> None:
    class LimitedLoki(log_stores.Loki):
        def ingest(self, path: str, body: bytes) -> log_stores.Answer:
            return super().ingest(path, body) if len(self.requests) % 5 else (429, b"rate limit exceeded")

    batch = [log_record(str(number), number) for number in range(16)]
    with contextlib.closing(LimitedLoki()) as server:
        server.oldest = TIME + 10
        backend = loki.Loki(settings("loki", server.port), "w1")
        with pytest.raises(interface.Rejected) as raised:
            for _ in range(20):
                with contextlib.suppress(interface.Unavailable):
                    await backend.send(batch)
        await backend.close()
    assert (raised.value.line_count, len(server.texts)) == (10, 6)
