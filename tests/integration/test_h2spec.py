"""The HTTP/2 conformance suite h2spec, against a real API server on loopback."""

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.component.apiserver.running_server import Launcher, RunningServer

PROGRAM = Path(__file__).parents[2] / ".cache" / "bin" / "h2spec"
#: This case assumes the default frame size of 16 KiB and ignores SETTINGS_MAX_FRAME_SIZE. We advertise
#: 256 KiB, as upstream does. Go's net/http server fails it too.
EXPECTED_FAILURES = ["Sends a large size HEADERS frame that exceeds the SETTINGS_MAX_FRAME_SIZE"]
#: h2spec cannot send credentials, and the server closes an anonymous connection after its first request.
_KEEPS_ANONYMOUS_CONNECTIONS = """
import runpy
from unittest import mock

with mock.patch("control_plane.lib.http.core.http2_stream.Http2Stream.stop_multiplexing"):
    runpy.run_module("control_plane.apiserver", run_name="__main__", alter_sys=True)
"""


@pytest.fixture
def server(tmp_path: Path) -> Iterator[RunningServer]:
    """An API server that keeps h2spec's connections open, as it does those of authenticated clients."""
    launcher = Launcher(tmp_path)
    launcher.program = [sys.executable, "-c", _KEEPS_ANONYMOUS_CONNECTIONS]
    try:
        yield launcher()
    finally:
        launcher.close()


@pytest.mark.tier3
def test_the_api_server_passes_h2spec(server: RunningServer) -> None:
    if not PROGRAM.exists():
        pytest.skip("h2spec is not built")
    command = [str(PROGRAM), "--host=127.0.0.1", f"--port={server.port}", "--path=/version"]
    result = subprocess.run(
        [*command, "--tls", "--insecure", "--strict", "--timeout=5"],
        capture_output=True,
        text=True,
        timeout=300,
    )
    summary = result.stdout.rpartition("Failures:")[2] + result.stderr
    assert re.findall(r"× \d+: (.*)", summary) == EXPECTED_FAILURES, summary
    assert "146 tests, 145 passed, 0 skipped, 1 failed" in summary
