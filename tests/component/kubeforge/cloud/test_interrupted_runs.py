"""`kubeforge up` in each cloud, on its own terminal, resumes after every kind of interruption."""

import contextlib
import functools
import os
import pty
import select
import shutil
import subprocess
import sys
import threading
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.component.kubeforge.cloud import conftest, plugin
from tests.component.kubeforge.cloud.accounts import (
    Account,
    azure,  # noqa: F401  (a fixture)
    gcp,  # noqa: F401  (a fixture)
)
from tests.component.kubeforge.cloud.aws_admin_host import (
    AdminHost,
    operator,  # noqa: F401  (a fixture)
    pytestmark,  # noqa: F401  (of this module too)
)

FAILED, INTERRUPTED = 5, 130
_PATIENCE = 900.0
"""Seconds for a run, which takes a few where nothing else does."""
_ENV, _SETSID = (shutil.which(name, path=os.defpath) or name for name in ("env", "setsid"))
_ON_A_TERMINAL = (_ENV, "--default-signal=HUP", _SETSID, "--ctty")
#: The program without the admin host's preparation. That would download and build the machines' software,
#: and it requires ssh, which `conftest.engine` keeps off the PATH.
_KUBEFORGE = """
from unittest import mock
from kubeforge.cli import entry

with mock.patch("kubeforge.commands.admin_host.prepare_admin_host"):
    entry.main()
"""


def hook_on_first_create(phase: str, part: str, action: Callable[[], None]) -> plugin.Hook:
    """Run the action when the first resource with `part` in its URN is created."""
    pending = [action]
    lock = threading.Lock()

    def hook(now: str, verb: str, urn: str) -> None:
        with lock:
            matches = pending and (now, verb) == (phase, "create") and part in urn
            callback = pending.pop() if matches else None
        if callback:
            callback()

    return hook


class UpProcess:
    """Runs `kubeforge up` until the machines exist. `output` is its terminal output."""

    def __init__(self, inventory: Path) -> None:
        self._terminal, end = pty.openpty()
        self._ends, self._end = os.pipe()
        command = (sys.executable, "-c", _KUBEFORGE, "up", "--yes", "--until=provision", "-i", str(inventory))
        # The terminal is its own: keys and a closed window are signals there, also where the tests ignore it.
        self._process = subprocess.Popen(
            [*_ON_A_TERMINAL, *command], stdin=end, stdout=end, stderr=end, env={**os.environ, "TERM": "dumb"}
        )
        os.close(end)
        self.output = ""
        self._output_changed = threading.Condition()
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def _read(self) -> None:
        with contextlib.suppress(OSError):  # what a terminal says when nobody writes to it any more
            while self._ends not in select.select([self._terminal, self._ends], [], [])[0]:
                text = os.read(self._terminal, 4096).decode(errors="replace")
                with self._output_changed:
                    self.output += text
                    self._output_changed.notify_all()
        os.close(self._terminal)

    def _wait_for_its_answer(self) -> None:
        with self._output_changed:
            assert self._output_changed.wait_for(
                lambda: "interrupt again to exit at once" in self.output, _PATIENCE
            ), self.output

    def press_ctrl_c(self) -> None:
        os.write(self._terminal, b"\x03")
        self._wait_for_its_answer()

    def press_ctrl_c_twice(self) -> None:
        self.press_ctrl_c()
        os.write(self._terminal, b"\x03")
        self._process.wait(_PATIENCE)

    def terminate(self) -> None:
        self._process.terminate()
        self._wait_for_its_answer()

    def close_terminal(self) -> None:
        os.write(self._end, b"x")
        self._reader.join()

    def kill_engine(self) -> None:
        conftest.kill_engine(self._process.pid)

    def end(self) -> int:
        code = self._process.wait(_PATIENCE)
        self.close_terminal()
        os.close(self._ends)
        os.close(self._end)
        return code


@pytest.mark.parametrize(
    ("cloud", "network", "machine"),
    [
        pytest.param("operator", "ec2/vpc:Vpc::", "ec2/instance:Instance::", id="aws"),
        pytest.param("gcp", "compute/network:Network::", "compute/instance:Instance::", id="google"),
        pytest.param("azure", "network:VirtualNetwork::", "compute:VirtualMachine::", id="azure"),
    ],
)
def test_up_resumes_after_each_interruption_and_down_leaves_nothing(
    cloud: str, network: str, machine: str, request: pytest.FixtureRequest
) -> None:
    account: AdminHost | Account = request.getfixturevalue(cloud)
    for phase, part, interrupt, code in (
        ("after", network, UpProcess.kill_engine, FAILED),
        ("before", "", UpProcess.press_ctrl_c, INTERRUPTED),
        ("before", "", UpProcess.terminate, INTERRUPTED),
        ("before", "", UpProcess.press_ctrl_c_twice, INTERRUPTED),
        ("before", "", UpProcess.close_terminal, INTERRUPTED),
    ):
        run = UpProcess(account.path)
        account.cloud.hook = hook_on_first_create(phase, part, functools.partial(interrupt, run))
        assert run.end() == code, run.output
    account.up()
    created = [
        urn for verb, urn in account.cloud.calls if verb == "create" and (network in urn or machine in urn)
    ]
    assert len(created) == len(set(created)) >= 4, created
    account.down()
