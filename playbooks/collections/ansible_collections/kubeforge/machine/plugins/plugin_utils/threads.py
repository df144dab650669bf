"""Runs the collection's tasks in threads of the playbook's process, where Ansible would fork for each.

A fork, and all that it has to load and copy anew, costs several times what such a task does. Ansible's code
is not written for threads, so they take turns: only the one that has the turn runs it, and gives the turn up
where it waits, for a machine or for time to pass. All other tasks get their fork.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from ansible._internal import _task
from ansible.executor.task_executor import TaskExecutor
from ansible.executor.task_result import _RawTaskResult
from ansible.plugins import strategy

ACTIONS = ("kubeforge.machine.", "ansible.builtin.assert")
"""How the names of those begin that wait nowhere else."""

_turn = threading.Lock()
_own = threading.local()


@contextmanager
def waiting() -> Iterator[None]:
    """Let other threads have their turn meanwhile."""
    has_turn = getattr(_own, "has_turn", False)
    if has_turn:
        _give_turn()
    try:
        yield
    finally:
        if has_turn:
            _take_turn()


def wait_in(connection: Any) -> None:
    """Let this connection's user give up the turn for all that goes to the machine."""
    for name in ("exec_command", "put_file", "fetch_file"):
        setattr(connection, name, waiting()(getattr(connection, name)))


def _take_turn() -> None:
    _turn.acquire()
    _own.has_turn = True


def _give_turn() -> None:
    _own.has_turn = False
    _turn.release()


class Worker(threading.Thread):
    """What strategies ask of Ansible's `WorkerProcess`."""

    pid = None
    exitcode = 0

    def __init__(self, *, task: Any, task_vars: dict[str, Any], **given: Any) -> None:
        super().__init__(daemon=True)
        # Running a task changes it, and its variables; in a fork nobody would see that.
        self._task = task.copy(exclude_parent=True, exclude_tasks=True)
        self._task._parent = task._parent
        self._variables = task_vars.copy()
        self._given = given

    def run(self) -> None:
        _take_turn()
        try:
            with _task.TaskContext(self._task):
                self._execute()
        except BaseException:
            self.exitcode = 1  # the strategy would wait for the result for ever
            raise
        finally:
            _give_turn()

    def _execute(self) -> None:
        given, task = self._given, self._task
        names = ("play_context", "loader", "shared_loader_obj", "final_q", "variable_manager")
        result = TaskExecutor(given["host"], task, self._variables, *(given[name] for name in names)).run()
        given["final_q"].send_task_result(
            _RawTaskResult(host=given["host"], task=task, return_data=result, task_fields=task.dump_attrs())
        )

    def close(self) -> None:
        """A thread holds nothing that has to be given back."""

    def terminate(self) -> None:
        """It ends with the process."""


def fits_a_thread(task: Any) -> bool:
    """A task's `timeout` is a signal, which only a process's first thread gets."""
    return bool(task.action.startswith(ACTIONS) and not task.timeout)


def use() -> None:
    """From now on; called by the thread that runs the strategies."""
    fork = strategy.WorkerProcess
    strategy.WorkerProcess = lambda **given: (Worker if fits_a_thread(given["task"]) else fork)(**given)
    time.sleep = waiting()(time.sleep)
    _take_turn()
