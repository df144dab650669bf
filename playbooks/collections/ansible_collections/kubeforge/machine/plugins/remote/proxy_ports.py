"""Makes sure that kube-proxy's pod opens the ports of the unit that it replaces.

Upstream's kube-proxy retries a healthCheckNodePort that was in use only at its next sync, which can be an
hour later. Load balancers take the node for dead until then.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
import time
from contextlib import suppress

from ansible_collections.kubeforge.machine.plugins.remote import atomic_write

_RECORD = "/run/kubeforge-proxy-ports"
_LISTENER = re.compile(r':(\d+) .*\(\("kube-proxy",pid=(\d+)')
_WAIT_SECONDS = 20


def _pids_by_port() -> dict[str, str]:
    return dict(_LISTENER.findall(subprocess.check_output(["ss", "-Hltnp"], text=True)))


def _opens_in_time(ports: set[str]) -> bool:
    deadline = time.monotonic() + _WAIT_SECONDS
    while not ports <= _pids_by_port().keys():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.2)
    return True


def record() -> None:
    """Note the ports of the running kube-proxy, unless an interrupted run already has."""
    if not os.path.exists(_RECORD):
        atomic_write.write(_RECORD, " ".join(_pids_by_port()).encode(), mode=0o600)


def reopen() -> None:
    """Wait for the recorded ports, and have the kubelet restart kube-proxy once if one stays closed.

    A port that is still closed then is no error, because its Service may have been deleted.
    """
    try:
        with open(_RECORD) as file:
            ports = set(file.read().split())
    except FileNotFoundError:
        return
    if not _opens_in_time(ports):
        for pid in set(_pids_by_port().values()):
            with suppress(ProcessLookupError):
                os.kill(int(pid), signal.SIGTERM)
        _opens_in_time(ports)
    os.unlink(_RECORD)
