"""Runs the collection's tasks in threads instead of Ansible's forks.

A fork costs several times as much as such a task. Ansible is not thread-safe, so the threads take turns: only
one runs at a time, and it yields while it sleeps or waits for a machine. All other tasks still fork,
unless their condition skips them.
"""

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from ansible._internal import _task
from ansible.errors import AnsibleError
from ansible.executor.task_executor import TaskExecutor
from ansible.plugins import strategy

ACTIONS = ("kubeforge.machine.", "ansible.builtin.assert")
"""Name prefixes of the actions that block only at those points."""
_SHORTEST_SLEEP_SECONDS = 0.005
_EXECUTOR_ARGUMENTS = ("play_context", "loader", "shared_loader_obj", "final_q", "variable_manager")

_turn_lock = threading.Lock()
_thread_state = threading.local()


@contextmanager
def allow_other_threads() -> Iterator[None]:
    """Let other threads have their turn meanwhile."""
    has_turn = getattr(_thread_state, "has_turn", False)
    if has_turn:
        _release_turn()
    try:
        yield
    finally:
        if has_turn:
            _acquire_turn()


def allow_other_threads_during_io(connection: Any) -> None:
    """Make the connection's blocking calls yield to other threads."""
    for name in ("exec_command", "put_file", "fetch_file"):
        setattr(connection, name, allow_other_threads()(getattr(connection, name)))


def _acquire_turn() -> None:
    _turn_lock.acquire()
    _thread_state.has_turn = True


def _release_turn() -> None:
    _thread_state.has_turn = False
    _turn_lock.release()


class Worker(threading.Thread):
    """A thread with the part of `WorkerProcess`'s interface that strategies use."""

    pid = None
    exitcode = 0

    def __init__(self, *, task: Any, task_vars: dict[str, Any], **worker_args: Any) -> None:
        super().__init__(daemon=True)
        # Running a task mutates it and its variables, which a fork would have isolated.
        self._task = task.copy(exclude_parent=True, exclude_tasks=True)
        self._task._parent = task._parent
        self._variables = task_vars.copy()
        self._worker_args = worker_args

    def run(self) -> None:
        _acquire_turn()
        try:
            self._execute()
        except BaseException:
            self.exitcode = 1  # otherwise the strategy would wait forever
            raise
        finally:
            _release_turn()

    def _execute(self) -> None:
        worker_args, task, host = self._worker_args, self._task, self._worker_args["host"]
        context = _task.TaskContext.create(task=task, task_vars=self._variables, host_name=host.name)
        # It collects a fork's secrets for the parent. A thread shares them, and would leave it behind.
        context._new_secrets.unregister()
        with context:
            task.squash()
            result = TaskExecutor(host, *(worker_args[name] for name in _EXECUTOR_ARGUMENTS)).run()
            result.finalize_registered_values()
            task.ignore_errors, task.ignore_unreachable = result.ignore_errors, result.ignore_unreachable
            worker_args["final_q"].send_task_result(host, task, result)

    def close(self) -> None:
        """Do nothing, because a thread has no resources to release."""

    def terminate(self) -> None:
        """Do nothing, because a daemon thread exits with the process."""


def can_run_in_thread(task: Any) -> bool:
    """Return whether a task can run in a thread. `timeout` uses a signal, so it needs a process."""
    return bool(task.action.startswith(ACTIONS) and not task.timeout)


def _is_skipped(task: Any, variables: dict[str, Any]) -> bool:
    if not task.when or task.loop or task.loop_with:
        return False
    try:
        return not task._resolve_conditional(task.when, variables)
    except AnsibleError:
        return False  # The worker evaluates the condition again, and reports the error.


def enable_threaded_workers() -> None:
    """Enable threaded workers. Call this from the thread that runs the strategies."""
    process_class = strategy.WorkerProcess
    sleep = allow_other_threads()(time.sleep)

    def create_worker(**worker_args: Any) -> Any:
        task = worker_args["task"]
        uses_thread = can_run_in_thread(task) or _is_skipped(task, worker_args["task_vars"])
        return (Worker if uses_thread else process_class)(**worker_args)

    strategy.WorkerProcess = create_worker
    # With more machines than workers, a strategy would look for a free worker 10,000 times a second.
    time.sleep = lambda seconds: sleep(max(float(seconds), _SHORTEST_SLEEP_SECONDS))
    _acquire_turn()
