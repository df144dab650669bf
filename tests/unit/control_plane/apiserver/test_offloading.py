"""Heavy work runs off the event loop, and users cannot starve each other."""

import asyncio
import itertools
import json
import random
import sys
import threading
import zlib
from typing import Any

import msgspec
import pytest
import yaml

from control_plane.api import limits
from control_plane.apiserver import offloading
from control_plane.apiserver.admission import expressions
from control_plane.apiserver.apiextensions import formats
from control_plane.apiserver.authorization import rules
from control_plane.apiserver.endpoints import pretty_output
from control_plane.apiserver.endpoints.connect import links, upstream
from control_plane.apiserver.filters.audit import auditor
from control_plane.lib.cel import environment
from control_plane.lib.cel.library import authz
from tests.support import dataset


async def test_only_heavy_requests_use_worker_thread() -> None:
    interval = sys.getswitchinterval()
    assert await offloading.run(threading.get_ident) == threading.get_ident()
    offloading.mark_request_heavy("a")
    assert await offloading.run(threading.get_ident) != threading.get_ident()
    offloading.begin_request()
    assert await offloading.run(threading.get_ident) == threading.get_ident()
    assert sys.getswitchinterval() == pytest.approx(interval, rel=0.01)


async def test_user_occupies_one_worker_thread_even_after_cancelling() -> None:
    release, started = threading.Event(), []

    def block() -> None:
        started.append(None)
        release.wait(20)

    steps = [asyncio.create_task(offloading.offload("noisy", block)) for _ in range(2 * offloading.WORKERS)]
    await asyncio.sleep(0)
    for step in steps[:-1]:
        await asyncio.sleep(0)
        step.cancel()
    assert await offloading.offload("other", lambda: "served") == "served"
    assert len(started) <= 1
    release.set()
    await steps[-1]
    assert len(started) == 2


async def test_large_request_bodies_are_admitted_serially_per_user() -> None:
    admitted, finish = [], asyncio.Event()

    async def request(user: str) -> None:
        await offloading.admit_large_body(user, limits.BODY_BYTES)
        admitted.append(user)
        await finish.wait()

    tasks = [asyncio.create_task(request(user)) for user in "aaaaab"]
    await asyncio.sleep(0)
    assert admitted == ["a", "a", "b"]
    tasks.pop(2).cancel()
    finish.set()
    await asyncio.gather(*tasks)
    assert len(admitted) == 5


async def test_paced_request_stays_on_event_loop_and_pauses_between_steps(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(offloading, "SLICE", 0)
    loop, events = asyncio.get_running_loop(), list[object]()

    async def step() -> None:
        events.append(threading.get_ident())

    await offloading.admit_medium_body("a", 1)
    loop.call_soon(events.append, "other")
    await offloading.run(lambda: events.append(threading.get_ident()))
    loop.call_soon(events.append, "other")
    await offloading.run_coroutine(step())
    assert events == ["other", threading.get_ident()] * 2
    offloading.begin_request()
    assert offloading.is_request_light()


async def test_paced_requests_that_become_heavy_do_not_block_each_other() -> None:
    async def request() -> None:
        await offloading.admit_medium_body("a", limits.USER_BODY_BYTES // 8)
        await asyncio.sleep(0)
        await offloading.admit_large_body("a", limits.BODY_BYTES)

    async with asyncio.timeout(60):
        await asyncio.gather(*(request() for _ in range(20)))
    await asyncio.sleep(0)
    assert not offloading._current_loop_queues().body_bytes_by_task


async def test_coroutine_in_worker_thread_can_await_on_event_loop() -> None:
    async def fail() -> None:
        await asyncio.sleep(0)
        raise KeyError

    async def work() -> tuple[int, str]:
        with pytest.raises(KeyError):
            await offloading.await_on_loop(fail())
        return threading.get_ident(), await offloading.await_on_loop(asyncio.sleep(0, "slept"))

    assert await offloading.run_coroutine(work()) == (threading.get_ident(), "slept")
    offloading.mark_request_heavy("a")
    thread, result = await offloading.run_coroutine(work())
    assert (thread != threading.get_ident(), result) == (True, "slept")


async def test_paced_loops_share_one_time_slice_per_event_loop_iteration() -> None:
    order: list[str] = []

    async def pause_with_pacer() -> None:
        await offloading.Pacer().pause()
        order.append("slice")

    tasks = [asyncio.create_task(pause_with_pacer()) for _ in range(20)]
    while not all(task.done() for task in tasks):
        order.append("other")
        await asyncio.sleep(0)
    assert ("slice", "slice") not in itertools.pairwise(order)


@pytest.mark.parametrize(("length", "in_worker"), [(3, False), (150, True)])
async def test_expensive_admission_cel_expression_runs_in_worker_thread(length: int, in_worker: bool) -> None:
    items = list(range(length))
    program = environment.Environment({}).compile(f"{items}.all(a, {items}.all(b, a + b >= 0))")

    def run() -> tuple[Any, bool]:
        return program.evaluate({}), threading.current_thread() is not threading.main_thread()

    async def authorize(check: authz.Check) -> authz.CheckResult:
        raise AssertionError(check)

    assert await expressions.evaluate("a", run, authz.CheckCache(), authorize) == (True, in_worker)


def rbac_rule(**lists: list[str]) -> rules.Rule:
    return rules.compile_rule(lists)


def test_rbac_covers_does_not_enumerate_rule_combinations() -> None:
    values = [f"v{index}" for index in range(1000)]
    requested = rbac_rule(verbs=values, apiGroups=values, resources=values, resourceNames=values)
    halves = [
        rbac_rule(verbs=half, apiGroups=["*"], resources=["*"]) for half in (values[:500], values[500:])
    ]
    assert rules.uncovered_rules(halves, [requested]) == []
    assert len(rules.uncovered_rules(halves[:1], [requested])) == limits.REPORTED_ERRORS


def test_rbac_covers_agrees_with_authorizing_each_combination() -> None:
    rng = random.Random(3)

    def random_subset(*values: str) -> list[str]:
        return rng.sample(values, rng.randrange(4))

    def random_rule() -> rules.Rule:
        return rbac_rule(
            verbs=random_subset("get", "list", "*"),
            apiGroups=random_subset("", "apps", "*"),
            resources=random_subset("pods", "pods/log", "*/log", "*"),
            resourceNames=random_subset("a", "b", "*") if rng.random() < 0.5 else [],
            nonResourceURLs=random_subset("/a", "/a/b", "/a*", "*"),
        )

    def allows(owner: rules.Rule, part: rules.Rule) -> bool:
        (verb,) = part.verbs
        if part.non_resource_urls:
            return owner.matches_url(verb, part.non_resource_urls[0])
        (group,), (resource,) = part.api_groups, part.resources
        name_matches = not owner.resource_names or bool(part.resource_names & owner.resource_names)
        return name_matches and owner.matches_resource(verb, group, resource, resource.partition("/")[2])

    for _ in range(1000):
        owner, requested = [random_rule() for _ in range(rng.randrange(5))], random_rule()
        expected = [
            part
            for part in rules.breakdown_rule(requested)
            if not any(allows(granted, part) for granted in owner)
        ]
        assert rules.uncovered_rules(owner, [requested]) == expected


@pytest.mark.parametrize(
    ("name", "text", "valid"),
    [
        # Upstream ignores the text around a number with a unit.
        ("duration", "11s" * 1000 + "x", True),
        ("duration", "1s " * 1000 + "x", True),
        ("duration", "1" * 100_000 + "!", False),
        ("duration", "-1.5h30m", True),
        ("duration", " 2 days 1 hour", True),
        ("duration", "", False),
        ("hostname", "é" * 30 + "!", False),
        ("hostname", "bücher.example", True),
    ],
    ids=lambda value: str(value)[:12],
)
def test_format_checks_handle_inputs_that_caused_regex_backtracking(
    name: str, text: str, valid: bool
) -> None:
    assert formats.CHECKS[name](text) is valid


def test_chunked_list_output_equals_whole_list_conversion() -> None:
    edge_cases = {
        "s": ["", "true", "1.0", "a: b", "x\ny\n", "é" * 99, "w " * 99],
        "n": [1, 1e20, 0.5, None, True, {}, []],
    }
    items = [*itertools.islice(dataset.Dataset(scale=0.01).pods(), 2), edge_cases]
    head = {"kind": "List", "apiVersion": "v1", "metadata": {}}
    full_list, groups = (
        {**head, "items": items},
        [msgspec.json.encode(part)[1:-1] for part in (items[:2], items[2:])],
    )
    opening, closing = pretty_output.yaml_list_delimiters(head, "items")
    expected = yaml.dump(json.loads(json.dumps(full_list)), Dumper=yaml.CSafeDumper).encode()
    assert opening + b"".join(map(pretty_output.to_yaml_list_items, groups)) + closing == expected
    opening, closing = pretty_output.pretty_json_list_delimiters(head, "items")
    pretty = opening + b",\n".join(map(pretty_output.to_pretty_json_items, groups)) + closing
    assert pretty == msgspec.json.format(msgspec.json.encode(full_list), indent=2) + b"\n"


def test_pretty_and_yaml_output_size_is_bounded_for_nested_objects() -> None:
    data = b'{"a":' * 200 + b"[" + b"1," * 50_000 + '"\x85"]'.encode() + b"}" * 200
    for convert in (
        pretty_output.to_yaml,
        pretty_output.to_pretty_json,
        pretty_output.to_yaml_list_items,
        pretty_output.to_pretty_json_items,
    ):
        assert len(convert(data)) < 2 * len(data)
    assert yaml.load(pretty_output.to_yaml(data), Loader=yaml.CSafeLoader) == json.loads(data)


def test_proxied_gzip_page_is_decompressed_in_bounded_chunks() -> None:
    page = b'<a href="/x">' + b" " * 5_000_000
    pieces = list(links.Rewriter("/proxy", "gzip").rewrite_in_chunks(zlib.compress(page), last=True))
    assert b"".join(pieces) == page.replace(b"/x", b"/proxy/x")
    assert max(map(len, pieces)) < 100_000


@pytest.mark.parametrize(
    ("start", "repeated"),
    [
        pytest.param(b"HTTP/1.1 200 OK\r\nA: ", b"a" * 4096, id="one-value"),
        pytest.param(b"HTTP/1.1 200 OK\r\n", b"A: b\r\n" * 100, id="many-lines"),
        pytest.param(b"", b"HTTP/1.1 103 Early Hints\r\n\r\n" * 200, id="interim-responses"),
    ],
)
async def test_proxy_backend_response_headers_over_size_limit_are_rejected(
    start: bytes, repeated: bytes
) -> None:
    backend = upstream.Upstream()
    backend.data_received(start)
    for _ in range(300):
        if not backend.is_broken:
            backend.data_received(repeated)
    with pytest.raises(ConnectionError, match="headers exceeded"):
        await backend.wait_for_headers(timeout=0.01)


def test_audit_log_skips_request_body_exceeding_nesting_or_alias_limits() -> None:
    levels = "".join(f"l{n + 1}: &l{n + 1} [{f'*l{n},' * 9}]\n" for n in range(9))
    assert auditor._decode_body(f"l0: &l0 x\n{levels}".encode(), "application/apply-patch+yaml", "v1") is None
    assert auditor._decode_body(b"[" * 500 + b"]" * 500, "application/json-patch+json", "v1") is None
    assert auditor._decode_body(b"a: [1]", "application/apply-patch+yaml", "v1") == {"a": [1]}
