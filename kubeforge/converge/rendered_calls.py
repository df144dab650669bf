"""Applies what a run of the playbook has rendered and held back, without running Ansible again.

The calls contain keys, so they exist only in memory.
"""

import threading
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

from kubeforge import errors, waiting
from kubeforge.converge import ansible, events, playbooks, programs, records
from kubeforge.inventory import model
from kubeforge.progress import CHANGED_PREFIX
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states
from kubeforge.state import run_logs

UNITS = frozenset(
    {
        "gateway",
        "gateway-haproxy",
        "kube-network",
        "kube-proxy",
        "kubelet",
        "log-shipper",
        "metrics-relay",
        "node-storage",
    }
)
"""The units whose roles only restart them when their files change. Other roles have more to decide."""
_CALL_SECONDS = 3600.0
"""The programs have their own deadlines, and ssh notices a lost connection."""


class Call(msgspec.Struct, frozen=True, kw_only=True):
    """A task's call of a program on the machine. `held` is the unit whose change it has held back."""

    task: str
    programs: tuple[str, ...]
    params: dict[str, Any]
    held: str = ""


def _rollout_call(task: str, operation: str) -> Call:
    return Call(task=task, programs=("rollout",), params={"operation": operation})


_BEGIN = _rollout_call("Check for an interrupted rollout", "begin")
_FINISH = _rollout_call("Wait for the restarted services", "finish")
_COMMIT = _rollout_call("Keep the new configuration", "commit")
_REVERT = _rollout_call("Restore the previous configuration", "revert")


class RenderedCalls:
    """The calls of one run. `rollout` has the settings of the step `apply`. Threads may share it.

    The methods that change a machine raise errors.ConvergeError.
    """

    def __init__(
        self,
        inventory: model.Inventory,
        state: states.ClusterState,
        rollout: Mapping[str, object],
        progress: Callable[[str, str], None],
    ) -> None:
        self._machines = {machine.name: machine for machine in inventory.machines}
        self._state, self._rollout, self._progress = state, rollout, progress
        self._changes = defaultdict[str, list[Call]](list)
        self._last_calls = defaultdict[str, list[Call]](list)
        self._lock = threading.Lock()
        self._log: Path | None = None
        self._is_closed = False
        self.change_counts = Counter[str]()

    def collect(self, event: events.Event) -> None:
        """Keep a machine's calls from the first one that was held back, which can affect all later ones."""
        if not event.rendered_call:
            return
        call = msgspec.json.decode(event.rendered_call, type=Call)
        if not call.held:
            call = msgspec.structs.replace(call, params=records.without_bootstrap_kubeconfig(call.params))
        if "wait" in event.tags:
            self._last_calls[event.host].append(call)
        elif call.held or self._changes[event.host]:
            self._changes[event.host].append(call)

    def apply(self, name: str) -> None:
        """Make a machine's changes, and wait for the services that restart."""
        self._run(name, [_BEGIN, *self._changes[name], _FINISH], self._rollout)

    def stop(self, name: str, units: Sequence[str], commands: Sequence[Sequence[str]]) -> None:
        """Stop units and run their cleanup commands. A revert starts the units again."""
        params = {"operation": "stop", "units": units, "commands": commands}
        call = Call(task=f"Stop {', '.join(units)}", programs=("rollout",), params=params)
        self._run(name, [_BEGIN, call], self._rollout)

    def commit(self, name: str) -> None:
        """Keep a machine's changes. Until then, the next run reverts them."""
        self._run(name, [_COMMIT], self._rollout)

    def revert(self, name: str) -> None:
        self._run(name, [_REVERT], self._rollout)

    def complete(self, name: str) -> bool:
        """Run the tasks that have waited for all machines. Return whether the machine matches its record."""
        return self._run(name, [_BEGIN, *self._last_calls[name]], None, records.read(self._state, name))

    def close(self) -> None:
        """Make no further call, not even in a thread that an interrupt has left behind."""
        self._is_closed = True

    def _run(
        self,
        name: str,
        calls: Sequence[Call],
        rollout: Mapping[str, object] | None,
        record: records.Record | None = None,
    ) -> bool:
        """Make the calls in one process, and return whether the machine then matches `record`.

        Calls are idempotent, so one is repeated if the connection breaks.
        """
        machine, pending, changed_units = self._machines[name], deque(calls), set[str]()
        settings = rollout and {**rollout, "address": machine.address}
        for is_last_attempt in (False, True):
            try:
                with programs.start(
                    machine, self._state.known_hosts, _CALL_SECONDS, is_last_use=not rollout
                ) as process:
                    while pending:
                        call = pending[0]
                        params = call.params | {"rollout": settings}
                        if call.programs[-1] == "unit":
                            params["changed"] = params["name"] in changed_units
                        if self._call(process, name, call, params):
                            changed_units.add(call.held)
                        pending.popleft()
                    return record is not None and not records.ask_for_drift(record, process)
            except ssh.Unreachable as error:
                if is_last_attempt and pending:
                    output = {"msg": f"{error.cause}\n{error.hint}"}
                    self._report(
                        events.Event(
                            event="result",
                            host=name,
                            task=pending[0].task,
                            status="failed" if isinstance(error, ssh.ScriptFailed) else "unreachable",
                            output=output,
                        )
                    )
        return False

    def _call(self, process: programs.Process, name: str, call: Call, params: dict[str, Any]) -> bool:
        """Return whether the call has changed something."""
        if self._is_closed:
            raise errors.ConvergeError(f"{name}: the rollout was interrupted")
        self._progress(name, call.task)
        started_at = waiting.now()
        result = process.call(call.programs, params)
        status = "failed" if result.get("failed") else "changed" if result["changed"] else "ok"
        seconds, output = waiting.now() - started_at, {"msg": result["msg"]} if status == "failed" else {}
        self._report(
            events.Event(
                event="result", host=name, task=call.task, status=status, seconds=seconds, output=output
            )
        )
        return status == "changed"

    def _report(self, result: events.Event) -> None:
        """Log and count a call's result as a task's, and raise the same error if it is a failure."""
        with self._lock:
            self._log = log_path = self._log or run_logs.rotate_log(self._state, "rollout")
            log_path.touch(mode=0o600)
            with log_path.open("a", encoding="utf-8") as log:
                ansible.log_event(log, result)
            if result.status == "changed":
                self.change_counts[result.host] += 1
                self._progress(result.host, f"{CHANGED_PREFIX}{result.task}")
        if failures := events.collect_failures([result]):
            raise playbooks.error_from_failures(failures, log_path)
