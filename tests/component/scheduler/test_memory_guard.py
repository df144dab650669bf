"""A service that runs out of memory restarts, and pauses only a namespace whose objects have filled it."""

import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import msgspec
import pytest

from control_plane.component_base import memory_guard
from tests.component.apiserver.running_server import Launcher, pod
from tests.support import waiting

#: Stands in for the unit's cgroup, which only root could create.
LIMITED = "from control_plane.component_base import capacity\ncapacity.memory = lambda: 160 << 20\n"
SCHEDULER = "import runpy\nrunpy.run_module('control_plane.scheduler', run_name='__main__')"
EXPANDS = """
import asyncio, sys
from control_plane.client import paused_namespaces
from control_plane.component_base import app

def expand(pod):
    {}

async def serve(stop):
    await asyncio.sleep(0.1)
    if "tenant" not in paused_namespaces.reasons:
        expand({{"metadata": {{"namespace": "tenant", "name": "huge"}}}})
    await stop.wait()

sys.exit(app.run(serve))
"""
#: msgspec crashes if it cannot allocate a string.
DECODES = (
    "import msgspec, time; text = msgspec.json.encode('x' * {}); "
    "return [(msgspec.json.decode(text), time.sleep(0.002)) for _ in range({})]"
)


def start(directory: Path, program: str, *arguments: str) -> subprocess.Popen[bytes]:
    environment = {**os.environ, "KUBEFORGE_MEMORY_GUARD_FILE": str(directory / "records.json")}
    with (directory / "log").open("wb") as log:
        command = [sys.executable, "-c", LIMITED + program, *arguments]
        return subprocess.Popen(command, env=environment, stdout=log, stderr=log)


def run_to_exit(directory: Path, program: str, *arguments: str) -> tuple[int, str]:
    with start(directory, program, *arguments) as process:
        try:
            return process.wait(90), (directory / "log").read_text()
        finally:
            process.kill()


@pytest.mark.parametrize(
    "statement",
    [
        pytest.param("return [bytes([number % 256]) * 1000 for number in range(500_000)]", id="gradually"),
        pytest.param("return b'x' * (500 << 20)", id="in-one-call"),
    ],
)
def test_namespace_whose_object_is_on_the_stack_is_not_blamed(tmp_path: Path, statement):
    for _ in range(2):
        code, log = run_to_exit(tmp_path, EXPANDS.format(statement))
        assert code == 1 and "limit of 160 MiB and found no namespace to be the cause" in log
    assert list(json.loads((tmp_path / "records.json").read_text())) == [""]


@pytest.mark.parametrize(
    "failure",
    [
        "loop.call_soon(bytearray, 500 << 20)",
        "logging.getLogger('component').error('Failed', exc_info=MemoryError())",
    ],
    ids=["event loop", "component"],
)
def test_logged_failure_of_an_allocation_restarts_the_service(tmp_path: Path, failure: str):
    """The event loop would only drop the connection, and an informer would continue without the event."""
    statement = (
        f"import logging, os; loop = asyncio.get_running_loop(); {failure}; loop.call_soon(os._exit, 0)"
    )
    code, log = run_to_exit(tmp_path, EXPANDS.format(statement))
    assert code == 1 and "reached its memory limit" in log
    assert "Traceback" not in log and "MemoryError" not in log


@pytest.mark.parametrize(
    "cleanup",
    [
        "raise RuntimeError('The cleanup failed too.')",
        "raise ExceptionGroup('Tasks failed.', [ValueError()]) from None",
        "logging.exception('The cleanup failed too.', exc_info=hidden_by(ValueError())); os._exit(0)",
    ],
    ids=["raised", "in a group", "logged"],
)
def test_failed_allocation_counts_although_another_error_follows_it(tmp_path: Path, cleanup: str):
    """Without memory, the event loop cannot even start the thread that shuts its executor down."""
    statement = f"""import logging, os
    def hidden_by(error):
        error.__cause__ = sys.exc_info()[1]
        return ExceptionGroup("Tasks failed.", [error])
    try:
        bytearray(500 << 20)
    except MemoryError:
        {cleanup}"""
    code, log = run_to_exit(tmp_path, EXPANDS.format(statement))
    assert code == 1 and "reached its memory limit" in log and "Traceback" not in log


def test_service_restarts_when_a_pause_is_over(tmp_path: Path):
    record = memory_guard.Record(2, time.monotonic(), "for a test")
    (tmp_path / "records.json").write_bytes(msgspec.json.encode({"tenant": record}))
    nearly_over = f"import time\nnow = time.monotonic\nend = {record.at} + 299\n"
    nearly_over += "from control_plane.component_base import memory_guard\nstart = now()\n"
    nearly_over += "memory_guard.time = type('', (), {'monotonic': lambda: end + now() - start})\n"
    code, log = run_to_exit(tmp_path, nearly_over + EXPANDS.format("sys.exit(2)"))
    assert code == 0 and "The namespace tenant is paused" in log


def test_scheduler_serves_other_namespaces_after_one_has_filled_its_memory(launch: Launcher, tmp_path: Path):
    server = launch()
    admin = server.admin
    capacity = {"cpu": "1", "memory": "1Gi", "pods": "10"}
    node = {"metadata": {"name": "n"}, "status": {"capacity": capacity, "allocatable": capacity}}
    assert admin.post("/api/v1/nodes", node).status == 201
    assert admin.merge_patch("/api/v1/nodes/n", {"spec": {"taints": None}}).status == 200
    for namespace in ("tenant", "victim"):
        assert admin.post("/api/v1/namespaces", {"metadata": {"name": namespace}}).status == 201
        account = {"metadata": {"name": "default"}}
        assert admin.post(f"/api/v1/namespaces/{namespace}/serviceaccounts", account).status == 201
    for number in range(150):
        large = pod(f"p{number}")
        large["spec"]["containers"][0]["image"] = "x" * (600_000 + number)
        large["spec"]["schedulingGates"] = [{"name": "example.com/wait"}]
        assert admin.post("/api/v1/namespaces/tenant/pods", large).status == 201
    assert admin.post("/api/v1/namespaces/victim/pods", pod("p")).status == 201
    flags = (f"--kubeconfig={server.kubeconfig()}", "--leader-elect=false", "--secure-port=0")
    for _ in range(5):
        code, log = run_to_exit(tmp_path, SCHEDULER, *flags)
        assert code == 1 and "Traceback" not in log
        record = memory_guard.read_records(tmp_path / "records.json", time.monotonic()).get("tenant")
        if record and record.paused_until:
            break
    assert "of objects from the namespace tenant, of which pods tenant/p" in log

    def is_scheduled() -> bool:
        return "nodeName" in admin.get("/api/v1/namespaces/victim/pods/p").json["spec"]

    # The pages of the paused pods can still be too large. Then the unit restarts with smaller ones.
    for _ in range(3):
        with start(tmp_path, SCHEDULER, *flags) as process:
            try:
                waiting.eventually(lambda: is_scheduled() or process.poll() is not None)
            finally:
                process.kill()
        if is_scheduled():
            break
    assert is_scheduled()


def test_service_does_not_run_on_while_its_record_is_written_to_a_slow_disk(tmp_path: Path):
    slow_disk = "import os, time\nos.fsync = lambda descriptor: time.sleep(0.5)\n"
    code, log = run_to_exit(tmp_path, slow_disk + EXPANDS.format(DECODES.format(1 << 20, 500)))
    assert code == 1 and "reached its memory limit" in log


def test_crash_in_a_library_is_logged_by_the_next_process_which_lists_smaller_pages(tmp_path: Path):
    code, _ = run_to_exit(tmp_path, EXPANDS.format("import ctypes; ctypes.string_at(0)"))
    assert code == -signal.SIGSEGV
    code, log = run_to_exit(tmp_path, EXPANDS.format("import os; os._exit(0)"))
    assert code == 0 and "The previous process crashed" in log and "in expand" in log
    assert memory_guard.read_records(tmp_path / "records.json", time.monotonic())[""].count == 1
    assert "crashed" not in run_to_exit(tmp_path, EXPANDS.format("import os; os._exit(0)"))[1]
