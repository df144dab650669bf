"""The health checks of rollouts and `status` give a slow machine more time."""

import http.server
import threading
import time
from collections.abc import Iterator

import pytest
from ansible_collections.kubeforge.machine.plugins.remote import service_checks


class _SlowService(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        time.sleep(0.05)
        self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n")


@pytest.fixture
def port() -> Iterator[int]:
    with http.server.HTTPServer(("127.0.0.1", 0), _SlowService) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server.server_port
        server.shutdown()


@pytest.mark.parametrize(("cpu_seconds", "factor"), [(0.05, 1), (0.2, 1), (0.6, 3), (60, 5)])
def test_slowdown_factor_follows_cpu_time_within_bounds(cpu_seconds: float, factor: int) -> None:
    assert service_checks.slowdown_factor(cpu_seconds) == pytest.approx(factor)


def test_service_check_timeout_grows_with_slowdown(port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service_checks, "TIMEOUT", 0.001)
    kubelet = service_checks.Service("kubelet", [f"--healthz-port={port}"], "127.0.0.1", slowdown=60_000)
    assert service_checks.problem_of(kubelet) == ""
