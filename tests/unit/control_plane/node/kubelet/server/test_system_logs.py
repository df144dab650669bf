"""Node logs: which queries are allowed, and that no other files are read."""

import asyncio
from datetime import UTC, datetime
from pathlib import Path

import pytest

from control_plane.lib.http.server import Response
from control_plane.node.kubelet.server import system_logs
from tests.support.waiting import wait_until


def query_errors(**query: str | list[str]) -> list[str]:
    field_errors: system_logs.FieldErrors = []
    parsed_query = system_logs.parse(
        {name: value if isinstance(value, list) else [value] for name, value in query.items()}, field_errors
    )
    return [
        str(error) for error in field_errors or (system_logs.validate(parsed_query) if parsed_query else [])
    ]


@pytest.mark.parametrize(
    ("query", "wanted"),
    [
        pytest.param({"query": "kubelet", "tailLines": "5", "boot": "0"}, [], id="a-service"),
        pytest.param({"query": "audit/audit.log"}, [], id="a-file"),
        pytest.param({}, [], id="nothing"),
        pytest.param({"query": " "}, ['query: Invalid value: [" "]: may not be empty'], id="blank"),
        pytest.param(
            {"boot": "0"}, ["query: Required value: cannot be empty with options"], id="options-alone"
        ),
        pytest.param(
            {"query": "a;b"},
            ['query: Invalid value: "a;b": input contains unsupported characters'],
            id="a-command",
        ),
        pytest.param(
            {"query": ["a/b", "kubelet"]},
            ['query: Invalid value: ["a/b"]: cannot specify a file and service'],
            id="both",
        ),
        pytest.param(
            {"query": "a/b", "pattern": "x"},
            ['query: Invalid value: ["a/b"]: cannot specify file with options'],
            id="a-file-with-options",
        ),
        pytest.param(
            {"query": "kubelet", "boot": "1", "tailLines": "100001"},
            [
                "boot: Invalid value: 1: must be less than 1",
                "tailLines: Invalid value: 100001: must be between 0 and 100000, inclusive",
            ],
            id="numbers",
        ),
        pytest.param(
            {"query": "kubelet", "sinceTime": "yesterday"},
            ['sinceTime: Invalid value: "yesterday": invalid time format'],
            id="time",
        ),
    ],
)
def test_node_log_query_must_name_service_or_file(
    query: dict[str, str | list[str]], wanted: list[str]
) -> None:
    assert query_errors(**query) == wanted


def test_journalctl_arguments_use_utc() -> None:
    since = datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC)
    parsed_query = system_logs.Query(services=("kubelet",), since=since, lines=5, pattern="x", boot=-1)
    assert system_logs.journal_arguments(parsed_query, parsed_query.services) == [
        *("--utc", "--no-pager", "--output=short-precise", "--since=2026-01-02 03:04:05 UTC", "--lines=5"),
        *("--unit=kubelet", "--grep=x", "--boot", "-1"),
    ]


async def read(response: Response) -> tuple[int, str]:
    body = (
        response.body
        if isinstance(response.body, bytes)
        else b"".join([data async for data in response.body])
    )
    return response.status, body.decode()


async def test_node_log_files_are_served_only_from_log_directory(tmp_path: Path) -> None:
    root = tmp_path / "log"
    (root / "pods").mkdir(parents=True)
    (root / "syslog").write_text("hello")
    (tmp_path / "secret").write_text("secret")
    (root / "link").symlink_to(tmp_path / "secret")
    logs = system_logs.SystemLogs(enabled=True, queries=False, root=str(root))
    listing = (
        '<pre>\n<a href="link">link</a>\n<a href="pods/">pods/</a>\n<a href="syslog">syslog</a>\n</pre>\n'
    )
    assert await read(await logs.handle_request("/", {})) == (200, listing)
    assert await read(await logs.handle_request("/syslog", {})) == (200, "hello")
    for path in ("/link", "/../secret", "/none"):
        assert (await logs.handle_request(path, {})).status == 404
    disabled = system_logs.SystemLogs(enabled=False, queries=False, root=str(root))
    assert (await disabled.handle_request("/syslog", {})).status == 405


async def test_node_log_query_falls_back_to_service_log_file(tmp_path: Path) -> None:
    (tmp_path / "own-agent.log").write_text("from a file")
    logs = system_logs.SystemLogs(enabled=True, queries=True, root=str(tmp_path))
    assert await read(await logs.handle_request("/", {"query": ["own-agent"]})) == (200, "from a file")
    assert await read(await logs.handle_request("/", {"query": ["other"]})) == (
        200,
        "\nlog not found for other\n",
    )
    assert (await logs.handle_request("/x", {"query": ["own-agent"]})).status == 406


async def test_node_log_query_ends_when_the_client_leaves_output_unread() -> None:
    output = system_logs._stream_command_output("yes")
    await anext(output)
    await wait_until(lambda: output.ag_frame.f_locals["process"].stdout._paused)
    async with asyncio.timeout(10):
        await output.aclose()
