"""The log shipper's backend against a real OpenSearch, whose program ``OPENSEARCH`` names."""

import contextlib
import http.client
import json
import os
import shutil
import subprocess
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from control_plane.node.log_shipper import records
from control_plane.node.log_shipper.backends import elasticsearch, interface
from tests.ports import free_port
from tests.support.waiting import eventually

SOURCE = records.Source(namespace="default", pod="web", container="app")
_NOBODY = 65534


class OpenSearch:
    def __init__(self, port: int) -> None:
        self.port = port

    def request(self, method: str, path: str, body: Any = None) -> Any:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=60)) as connection:
            connection.request(method, path, body and json.dumps(body), {"Content-Type": "application/json"})
            response = connection.getresponse()
            content = response.read()
        assert response.status < 300, content
        return json.loads(content)

    def messages(self, index: str) -> list[str]:
        self.request("POST", f"/{index}/_refresh")
        hits = self.request("GET", f"/{index}/_search")["hits"]["hits"]
        return sorted(hit["_source"]["message"] for hit in hits)

    @contextlib.asynccontextmanager
    async def backend(self, index: str) -> AsyncIterator[elasticsearch.Elasticsearch]:
        settings = interface.Settings(store="elasticsearch", url=f"http://127.0.0.1:{self.port}", index=index)
        backend = elasticsearch.Elasticsearch(settings, "w1")
        try:
            yield backend
        finally:
            await backend.close()


@pytest.fixture(scope="module")
def server() -> Iterator[OpenSearch]:
    if not os.environ.get("OPENSEARCH"):
        pytest.skip("needs OPENSEARCH; run make test-opensearch")
    program = Path(os.environ["OPENSEARCH"]).absolute()
    # OpenSearch refuses to run as root, and writes below its home, so it gets a copy.
    with tempfile.TemporaryDirectory(prefix="opensearch-") as directory:
        home, server = Path(directory, "home"), OpenSearch(free_port())
        shutil.copytree(program.resolve().parents[1], home)
        (home / "plugins").mkdir(exist_ok=True)
        user = {"user": _NOBODY, "group": _NOBODY} if os.geteuid() == 0 else {}
        environment = {"PATH": os.environ["PATH"], "OPENSEARCH_JAVA_OPTS": "-Xms256m -Xmx256m"}
        if (java := program.with_name("java")).exists():
            # The checkout may be in a directory that other users cannot enter.
            shutil.copytree(java.resolve().parents[2], Path(directory, "lib"), symlinks=True)
            environment["OPENSEARCH_JAVA_HOME"] = f"{directory}/lib/{java.resolve().parents[1].name}"
        if user:
            subprocess.run(["chown", "-R", f"{_NOBODY}:{_NOBODY}", directory], check=True)
        settings = (
            *("network.host=127.0.0.1", f"http.port={server.port}", f"transport.port={free_port()}"),
            *("discovery.type=single-node", "cluster.routing.allocation.disk.threshold_enabled=false"),
        )
        command = [home / "bin/opensearch", *(f"-E{setting}" for setting in settings)]
        with subprocess.Popen(command, env=environment, cwd=home, **user) as process:
            try:
                health = "/_cluster/health?wait_for_status=yellow"
                eventually(
                    lambda: process.poll() is not None or server.request("GET", health),
                    "OpenSearch is ready",
                    seconds=300,
                    passing=(OSError, AssertionError),
                )
                assert process.poll() is None, "OpenSearch has exited"
                yield server
            finally:
                process.terminate()


def batch_of(*texts: str) -> list[records.Record]:
    return [records.Record(10**18 + n, "stdout", text, SOURCE, str(n)) for n, text in enumerate(texts)]


type Fix = Callable[[], object]


def shard_limit(server: OpenSearch, index: str) -> Fix:
    def set_limit(limit: int | None) -> None:
        server.request("PUT", "/_cluster/settings", {"transient": {"cluster.max_shards_per_node": limit}})

    set_limit(1)
    return lambda: set_limit(None)


def no_write_index(server: OpenSearch, index: str) -> Fix:
    for number in (1, 2):
        server.request("PUT", f"/{index}-{number}", {"aliases": {index: {}}})
    return lambda: server.request("PUT", f"/{index}-2/_alias/{index}", {"is_write_index": True})


def missing_pipeline(server: OpenSearch, index: str) -> Fix:
    server.request("PUT", f"/{index}", {"settings": {"default_pipeline": "later"}})
    return lambda: server.request("PUT", "/_ingest/pipeline/later", {"processors": []})


def missing_nested_pipeline(server: OpenSearch, index: str) -> Fix:
    server.request("PUT", "/_ingest/pipeline/outer", {"processors": [{"pipeline": {"name": "inner"}}]})
    server.request("PUT", f"/{index}", {"settings": {"default_pipeline": "outer"}})
    return lambda: server.request("PUT", "/_ingest/pipeline/inner", {"processors": []})


def capital_letter(server: OpenSearch, index: str) -> Fix:
    return lambda: server.request("PUT", "/lowercase", {"aliases": {index: {}}})


def index_with(definition: dict[str, Any]) -> Callable[[OpenSearch, str], Fix]:
    def create(server: OpenSearch, index: str) -> Fix:
        server.request("PUT", f"/{index}", definition)
        return lambda: server.request("DELETE", f"/{index}")

    return create


FAULTS = {
    "shard-limit": shard_limit,
    "no-write-index": no_write_index,
    "missing-pipeline": missing_pipeline,
    "missing-nested-pipeline": missing_nested_pipeline,
    "Capital": capital_letter,
    "read-only": index_with({"settings": {"index.blocks.write": True}}),
    "field-limit": index_with({"settings": {"index.mapping.total_fields.limit": 2}}),
    "strict-mapping": index_with({"mappings": {"dynamic": "strict"}}),
    "host-is-text": index_with({"mappings": {"properties": {"host": {"type": "keyword"}}}}),
    "message-is-an-object": index_with({"mappings": {"properties": {"message": {"type": "object"}}}}),
    "routing-required": index_with({"mappings": {"_routing": {"required": True}}}),
}


@pytest.mark.parametrize("index", FAULTS)
async def test_lines_wait_until_an_error_of_the_index_is_fixed(server: OpenSearch, index: str) -> None:
    fix, batch = FAULTS[index](server, index), batch_of("a", "b")
    async with server.backend(index) as backend:
        try:
            with pytest.raises(interface.Unavailable):
                await backend.send(batch)
        finally:
            fix()
        await backend.send(batch)
        await backend.send(batch)  # as after a crash
    assert server.messages(index) == ["a", "b"]


PROCESSORS = {
    "convert": {"type": "long", "target_field": "number"},
    "grok": {"patterns": ["%{INT:number}"]},
    "json": {"target_field": "number"},
}


@pytest.mark.parametrize(
    ("index", "definition", "text"),
    [
        ("number", {"mappings": {"properties": {"message": {"type": "long"}}}}, "one"),
        ("keyword", {"mappings": {"properties": {"message": {"type": "keyword"}}}}, "x" * 40_000),
        *((name, {"settings": {"default_pipeline": name}}, "one") for name in PROCESSORS),
    ],
    ids=["wrong-type", "immense-term", *PROCESSORS],
)
async def test_only_the_line_that_opensearch_blames_is_dropped(server, index, definition, text):
    if options := PROCESSORS.get(index):
        processors = [{index: {"field": "message", **options}}]
        server.request("PUT", f"/_ingest/pipeline/{index}", {"processors": processors})
    server.request("PUT", f"/{index}", definition)
    async with server.backend(index) as backend:
        with pytest.raises(interface.Rejected) as raised:
            await backend.send(batch_of("1", text, "2"))
    assert (raised.value.line_count, server.messages(index)) == (1, ["1", "2"])
