"""Runs commands of the checkout on PYTHONPATH against that checkout's stand-in machines, and measures them.

It forks for each request on its standard input. The stand-in machines and the replay of playbooks run in the
command's process, so the CPU time of their threads is subtracted. Helm's is added.
"""

import asyncio
import contextlib
import functools
import gc
import http.client
import json
import os
import pickle
import re
import resource
import signal
import sys
import threading
import time
import types
import urllib.parse
from collections.abc import Callable, Iterator
from concurrent import futures
from pathlib import Path
from typing import Any

import msgspec
import pytest

from control_plane.client import rest
from kubeforge import waiting
from tests.component.kubeforge import mock_machines
from tests.interruptions import effects, installer, logins, machines, playbooks, processes, programs

_GC_THRESHOLDS = (20_000, 20, 100)
"""Those of the entry point, which the simulator does not call."""
_TOOL_ID = 4
_IMPORTED_PACKAGES = ("kubeforge.", "control_plane.")
_DASHBOARD_PAGES = ("index.html", "data", "events", "load")
_DASHBOARD_SECONDS = 300
_SNAPSHOT_SECONDS = 5.1
"""The dashboard has to build its data again after this time."""


def _children_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def _memory_mib(field: str) -> float:
    return int(re.findall(rf"{field}:\s*(\d+)", Path("/proc/self/status").read_text())[0]) / 1024


class Meter:
    """Appends a line of JSON to `log` for each `lap`."""

    def __init__(self, log: Path) -> None:
        self._log, self._thread, self._resident = log, threading.local(), _memory_mib("VmRSS")
        Path("/proc/self/clear_refs").write_text("5")  # Resets the peak.
        self._files = set[str]()
        sys.monitoring.use_tool_id(_TOOL_ID, "meter")
        sys.monitoring.register_callback(_TOOL_ID, sys.monitoring.events.PY_START, self._note_file)
        sys.monitoring.set_events(_TOOL_ID, sys.monitoring.events.PY_START)
        self.restart()

    def _note_file(self, code: types.CodeType, offset: int) -> object:
        if not getattr(self._thread, "is_simulating", False):
            self._files.add(code.co_filename)
        return sys.monitoring.DISABLE

    def _used_modules(self) -> list[str]:
        """Return the modules whose code the command has run. This process imported them beforehand."""
        return [
            name
            for name, module in list(sys.modules.items())
            if name.startswith(_IMPORTED_PACKAGES) and vars(module).get("__file__") in self._files
        ]

    def restart(self) -> None:
        self.requests: list[tuple[str, int]] = []
        self.playbooks, self._simulated = 0, list[float]()
        self._started = time.process_time() + _children_seconds()

    def lap(self, page: str = "") -> None:
        figures = {
            "page": page,
            "cpu": time.process_time() + _children_seconds() - self._started - sum(self._simulated),
            "memory": _memory_mib("VmHWM") - self._resident,
            "requests": self.requests,
            "playbooks": self.playbooks,
            "modules": [] if page else self._used_modules(),
        }
        with self._log.open("a") as file:
            print(json.dumps(figures), file=file)

    @contextlib.contextmanager
    def not_counting(self, *, children: bool = False) -> Iterator[None]:
        def used() -> float:
            return time.thread_time() + (_children_seconds() if children else 0)

        is_nested, self._thread.is_simulating = getattr(self._thread, "is_simulating", False), True
        before = used()
        try:
            yield
        finally:
            if not is_nested:
                self._thread.is_simulating = False
                self._simulated.append(used() - before)


def _leave_out_the_simulation(patch: pytest.MonkeyPatch, meter: Meter) -> None:
    class Pool(futures.ThreadPoolExecutor):
        def submit(self, work: Callable[[], Any]) -> Any:
            return super().submit(meter.not_counting()(work))

    run_playbook, run_script = playbooks.Player._run, logins.Logins._run_script

    def count_playbook(*arguments: Any, **options: Any) -> Any:
        meter.playbooks += 1
        with meter.not_counting(children=True):
            return run_playbook(*arguments, **options)

    def run_any_script(*arguments: Any) -> str | bytes:
        """A script that the stand-ins do not know, such as one that reads the journal, prints nothing."""
        with contextlib.suppress(NotImplementedError):
            output = run_script(*arguments)
            # Without this fact, each run would check the pods against a new reservation.
            is_facts = isinstance(output, str) and "\nos_version=" in output
            return f"{output}reserved_memory=16Gi\n" if is_facts else output
        return ""

    patch.setattr(programs, "futures", types.SimpleNamespace(ThreadPoolExecutor=Pool))
    patch.setattr(playbooks.Player, "_run", count_playbook)
    patch.setattr(logins.Logins, "_run_script", run_any_script)
    for owner, name in ((logins.Logins, "serve"), (installer._Clock, "sleep_sync")):
        patch.setattr(owner, name, meter.not_counting()(getattr(owner, name)))
    patch.setattr(mock_machines._Command, "run", meter.not_counting()(mock_machines._Command.run))
    patch.setattr(installer, "_intercept_state", lambda *_: None)


def _count_requests(meter: Meter, patch: pytest.MonkeyPatch, *arguments: Any) -> None:
    """Connect as the simulator does, but without the requests with which it compares each write."""
    send, stream = rest.Client.raw, rest.Client.stream
    _intercept_api(patch, *arguments)

    def describe(method: str, path: str, params: Any) -> str:
        return f"{method} {path} {urllib.parse.unquote(urllib.parse.urlencode(params or {}))}".strip()

    async def raw(client: rest.Client, method: str, path: str, **options: Any) -> bytes:
        response = b""
        try:
            return (response := await send(client, method, path, **options))
        finally:
            meter.requests.append((describe(method, path, options.get("params")), len(response)))

    def watch(client: rest.Client, path: str, params: Any = None) -> Any:
        meter.requests.append((describe("GET", path, params), 0))
        return stream(client, path, params)

    patch.setattr(rest.Client, "raw", raw)
    patch.setattr(rest.Client, "stream", watch)


_intercept_api, _advance_clock = installer._intercept_api, installer._Clock.sleep


async def _sleep_while_helm_runs(clock: waiting.Clock, seconds: float) -> None:
    """Helm takes real time, in which the simulator's clock would pass any deadline."""
    with contextlib.suppress(ChildProcessError):
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)  # noqa: ASYNC222 - it does not block
        return await asyncio.sleep(seconds)
    await _advance_clock(clock, seconds)


def _browse(meter: Meter, output: Path) -> None:
    """Wait until the dashboard has all its data, request each page once, and stop the dashboard."""

    @meter.not_counting()
    def get(page: str) -> bytes:
        port, token = re.findall(r"http://127.0.0.1:(\d+)/(\S+)/", output.read_text().rpartition("\n$ ")[2])[
            0
        ]
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", int(port))) as connection:
            connection.request("GET", f"/{token}/{page}")
            return connection.getresponse().read()

    def is_loaded() -> bool:
        with contextlib.suppress(IndexError):  # It has not printed its URL yet.
            gaps = msgspec.json.decode(get("data"), type=dict[str, msgspec.Raw])["gaps"]
            return b'"loading"' not in bytes(gaps)
        return False

    try:
        deadline = time.monotonic() + _DASHBOARD_SECONDS
        while not is_loaded() and time.monotonic() < deadline:
            time.sleep(2)  # as the page does
        meter.lap()
        time.sleep(_SNAPSHOT_SECONDS)
        for page in _DASHBOARD_PAGES:
            meter.restart()
            get(page)
            meter.lap(page)
    finally:
        os.kill(os.getpid(), signal.SIGINT)


def _measure(output: Path, log: Path, addresses: dict[str, str], site: tuple) -> int:
    command, _, _, api, _ = site
    machines.ADDRESSES.update(addresses)
    os.environ["SIMULATED_API"] = api.url
    gc.freeze()
    gc.set_threshold(*_GC_THRESHOLDS)
    gc.enable()
    patch, meter = pytest.MonkeyPatch(), Meter(log)
    _leave_out_the_simulation(patch, meter)
    patch.setattr(installer, "_intercept_api", functools.partial(_count_requests, meter))
    patch.setattr(installer._Clock, "sleep", _sleep_while_helm_runs)
    if command[0] == "dashboard":
        patch.setattr(installer, "_Clock", lambda api: waiting.clock)
        threading.Thread(target=_browse, args=(meter, output), daemon=True).start()
    code = installer.run(*site, effects.Effects(Path(os.devnull), None))
    if command[0] != "dashboard":
        meter.lap()
    return code


def serve() -> None:
    processes.LIBC.prctl(processes._SET_PARENT_DEATH_SIGNAL, signal.SIGKILL)
    with open(os.dup(0), "rb") as requests:
        while requests.peek(1):
            output, *request = pickle.load(requests)
            pid = processes.start(functools.partial(_measure, output, *request), output)
            print(processes.wait(pid), flush=True)


if __name__ == "__main__":
    serve()
