"""A rollout's checks and changes share one process on each machine, here behind a real sshd."""

import os
from pathlib import Path

import pytest

from kubeforge.converge import programs
from kubeforge.ssh import client as ssh
from kubeforge.ssh import masters
from tests import sshd
from tests.support.waiting import eventually

pytestmark = [
    pytest.mark.skipif(not sshd.program() or os.geteuid() != 0, reason="needs sshd and root"),
]


class Machine:
    def __init__(self, directory):
        self.server, self._pids = sshd.Sshd(directory), directory / "pids"
        python = directory / "python"
        python.write_text(f'#!/bin/sh\necho $$ >>{self._pids}\nexec /usr/bin/python3 "$@"\n')
        python.chmod(0o755)
        self.machine = self.server.machine(ansible_user="root", ansible_python_interpreter=str(python))

    def keep_process(self):
        return programs.keep_processes([self.machine.name], self.server.known_hosts)

    def call(self, **options):
        with programs.start(self.machine, self.server.known_hosts, 60, **options) as process:
            assert process.call(("rollout",), {}, check=True) == {"changed": False}

    def processes(self):
        """Returns whether each process that was started still runs."""
        return [Path(f"/proc/{pid}/exe").exists() for pid in self._pids.read_text().split()]


@pytest.fixture
def worker(tmp_path):
    worker = Machine(tmp_path)
    worker.server.start("MaxSessions 1")
    yield worker
    masters.close_idle()
    worker.server.stop()


def test_process_is_reused_until_its_last_use_and_leaves_its_connection_to_others(worker):
    with worker.keep_process():
        worker.call()
        worker.call()
        assert worker.processes() == [True]
        worker.call(is_last_use=True)
        assert worker.processes() == [False]
    worker.call()
    assert worker.processes() == [False, False]
    assert worker.server.logins() == 1


def test_other_commands_work_beside_a_kept_process(worker):
    with worker.keep_process():
        worker.call()
        with ssh.connect(worker.machine, worker.server.known_hosts) as client:
            assert ssh.run(client, t"echo hello").stdout == "hello\n"


def test_interrupt_ends_the_kept_process(worker):
    with pytest.raises(KeyboardInterrupt), worker.keep_process():
        worker.call()
        raise KeyboardInterrupt
    eventually(lambda: worker.processes() == [False], "the process to exit")


def test_process_whose_connection_broke_while_it_was_idle_is_replaced(worker):
    with worker.keep_process():
        worker.call()
        worker.server.stop()
        worker.server.start()
        worker.call()
        worker.call()
        assert len(worker.processes()) == 2


@pytest.mark.parametrize("interpreter", ["auto", "auto_silent", "{{ python }}"])
def test_interpreter_that_only_ansible_can_resolve_means_the_distribution_python(worker, interpreter):
    worker.machine = worker.server.machine(ansible_user="root", ansible_python_interpreter=interpreter)
    worker.call()
