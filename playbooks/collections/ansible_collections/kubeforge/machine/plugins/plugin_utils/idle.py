"""Keeps Ansible's `free` strategy from using the CPU while it waits for machines.

The strategy looks for every machine's next task a hundred times a second. With 50 machines, that takes more
CPU time than the tasks do.
"""

import time
from typing import Any

from ansible.plugins.loader import strategy_loader

_POLL_SECONDS = 0.01
_MAX_IDLE_SECONDS = 1.0
"""The strategy also has to notice an interrupt."""


def _has_task_to_start(strategy: Any, iterator: Any) -> bool:
    return any(
        not strategy._blocked_hosts.get(host.name) and iterator.get_next_task_for_host(host, peek=True)[1]
        for host in strategy.get_hosts_left(iterator)
    )


def sleep_until_results() -> None:
    """Make the strategy wait for a result whenever it can start no task."""
    strategy_class = strategy_loader.get("free", class_only=True)
    process_results = strategy_class._process_pending_results

    def wait_and_process_results(strategy: Any, iterator: Any, *arguments: Any, **options: Any) -> Any:
        if strategy._pending_results and not strategy._results and not _has_task_to_start(strategy, iterator):
            deadline = time.monotonic() + _MAX_IDLE_SECONDS
            while not strategy._results and time.monotonic() < deadline:
                time.sleep(_POLL_SECONDS)
        return process_results(strategy, iterator, *arguments, **options)

    strategy_class._process_pending_results = wait_and_process_results
