"""After an adoption is undone, a kube-proxy that lacks one of the previous ports is restarted."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")

_HANDOVER = """
import pathlib, socket, sys
from ansible_collections.kubeforge.machine.plugins.remote import proxy_ports
proxy_ports._RECORD, proxy_ports._WAIT_SECONDS = sys.argv[1], 0
pathlib.Path("/proc/self/comm").write_text("kube-proxy")
healthz, health_check = socket.create_server(("", 10256)), socket.create_server(("", 30000))
proxy_ports.record()
if sys.argv[2] == "closed":
    health_check.close()
proxy_ports.record()  # as a resumed run does
proxy_ports.reopen()
"""


@pytest.mark.parametrize(("port", "exit_code"), [("open", 0), ("closed", -signal.SIGTERM)])
def test_kube_proxy_is_terminated_only_if_a_port_stays_closed(tmp_path, port, exit_code):
    command = ["unshare", "--net", sys.executable, "-c", _HANDOVER, tmp_path / "ports", port]
    collections = Path(__file__).parents[3] / "playbooks/collections"
    assert subprocess.call(command, cwd=collections, timeout=60) == exit_code
