"""An Ansible callback that writes events as JSON lines to the descriptor in KUBEFORGE_EVENTS_FD.

It runs inside ansible-playbook, imports nothing from KubeForge and prints nothing. It omits the output and
diffs of `no_log` tasks as a second safeguard, although Ansible already removes them.
"""

import json
import os
import signal
import time
from typing import Any

from ansible.plugins.callback import CallbackBase

DOCUMENTATION = """
name: kubeforge_events
type: stdout
short_description: streams events to kubeforge as JSON lines
description: Used by kubeforge itself.
options: {}
"""

_TEXT_LIMIT = 20000


class CallbackModule(CallbackBase):  # type: ignore[misc]  # ansible has no types
    """Writes one JSON line for each event."""

    CALLBACK_VERSION = 2.0
    CALLBACK_TYPE = "stdout"
    CALLBACK_NAME = "kubeforge_events"

    def __init__(self) -> None:
        super().__init__()
        self._pipe = os.fdopen(int(os.environ["KUBEFORGE_EVENTS_FD"]), "w", buffering=1, encoding="utf-8")
        self._start_times: dict[tuple[str, str], float] = {}

    def _send(self, event: str, **fields: Any) -> None:
        try:
            self._pipe.write(json.dumps({"event": event, **fields}, default=str) + "\n")
        except BrokenPipeError:
            # The parent was killed and its lock is free, so stop before another run begins.
            os.killpg(0, signal.SIGTERM)

    def v2_playbook_on_play_start(self, play: Any) -> None:
        self._send("play", name=play.get_name().strip())

    def v2_playbook_on_task_start(self, task: Any, is_conditional: bool) -> None:
        self._send("task", name=task.get_name().strip())

    def v2_playbook_on_handler_task_start(self, task: Any) -> None:
        self._send("task", name=task.get_name().strip(), handler=True)

    def v2_runner_on_start(self, host: Any, task: Any) -> None:
        self._start_times[host.get_name(), task._uuid] = time.monotonic()
        self._send("start", host=host.get_name(), task=task.get_name().strip())

    def v2_runner_on_ok(self, result: Any) -> None:
        self._send_result(result, "changed" if result.is_changed() else "ok")

    def v2_runner_on_failed(self, result: Any, ignore_errors: bool = False) -> None:
        self._send_result(result, "ignored" if ignore_errors else "failed")

    def v2_runner_on_unreachable(self, result: Any) -> None:
        self._send_result(result, "unreachable")

    def v2_runner_on_skipped(self, result: Any) -> None:
        self._send_result(result, "skipped")

    def v2_runner_retry(self, result: Any) -> None:
        values = _unmasked_values(result)
        retries_left = values.get("retries", 0) - values.get("attempts", 0)
        self._send(
            "retry", host=result.host.get_name(), task=result.task.get_name().strip(), left=retries_left
        )

    def v2_playbook_on_no_hosts_matched(self) -> None:
        self._send("no_hosts")

    def v2_playbook_on_stats(self, stats: Any) -> None:
        hosts = {name: stats.summarize(name) for name in stats.processed}
        self._send("stats", hosts=hosts)

    def _send_result(self, result: Any, status: str) -> None:
        host, task, values = result.host.get_name(), result.task, _unmasked_values(result)
        start_time = self._start_times.pop((host, task._uuid), None)
        fields: dict[str, Any] = {
            "host": host,
            "task": task.get_name().strip(),
            "action": str(task.action),
            "status": status,
            "seconds": round(time.monotonic() - start_time, 3) if start_time is not None else 0.0,
            "tags": list(task.tags),
            "handler": bool(
                getattr(task, "listen", None) is not None and task.__class__.__name__ == "Handler"
            ),
        }
        if task.no_log or "censored" in values:
            fields["hidden"] = True
        else:
            fields["output"] = _failure_output(values, status)
            fields["rendered_call"] = values.get("rendered_call", "")
            if status == "changed" or self._extract_diffs(values):
                fields["diff"] = self._extract_diffs(values)
                fields["names"] = _task_target_names(task, values)
        self._send("result", **fields)

    def _extract_diffs(self, values: dict[str, Any]) -> list[dict[str, Any]]:
        diffs: list[dict[str, Any]] = []
        for result in values.get("results") or [values]:
            if not isinstance(result, dict) or not result.get("changed"):
                continue
            diff = result.get("diff") or []
            for diff_entry in diff if isinstance(diff, list) else [diff]:
                if isinstance(diff_entry, dict) and diff_entry:
                    diff_entry = {key: _truncate(value) for key, value in diff_entry.items()}
                    diff_entry.setdefault("path", result.get("path") or result.get("dest") or "")
                    diffs.append(diff_entry)
        return diffs


def _unmasked_values(result: Any) -> Any:
    """Return a task's result as the task made it.

    ansible-core 2.22 replaces a login's password wherever it occurs, even in a key or a path. A rollout would
    then write the placeholder into the machines' files, and a well-known message would reveal the password.
    """
    original = result._CallbackTaskResult__utr
    is_hidden = result.task.no_log or original.no_log
    values = original.as_result_dict(for_callback=True, censor_callback_result=is_hidden)
    for item, item_values in zip(original.loop_results or (), values.get("results", ()), strict=False):
        item_values["failed"] = item.failed  # Its results for callbacks lack this key.
    return values


def _truncate(value: Any) -> Any:
    return value[:_TEXT_LIMIT] if isinstance(value, str) else value


def _task_target_names(task: Any, values: dict[str, Any]) -> list[str]:
    """What the task is about, for the plan: packages, units, paths."""
    args = task.args if isinstance(task.args, dict) else {}
    target = args.get("name") or args.get("pkg") or args.get("dest") or args.get("path") or ""
    names = target if isinstance(target, list) else [target]
    loop_items = [
        result.get("item")
        for result in values.get("results") or []
        if isinstance(result, dict) and result.get("changed")
    ]
    return [
        str(name) for name in [*names, *loop_items] if isinstance(name, str) and name and "{{" not in name
    ]


def _failure_output(values: dict[str, Any], status: str) -> dict[str, Any]:
    if status not in ("failed", "unreachable", "ignored"):
        return {}
    failed_results = [
        result for result in values.get("results") or [] if isinstance(result, dict) and result.get("failed")
    ]
    source = failed_results[0] if failed_results else values
    keys = (
        "msg",
        "stderr",
        "stdout",
        "exception",
        "cmd",
        "rc",
        "reason",
        "item",
        "module_stderr",
        "module_stdout",
    )
    return {key: _truncate(source[key]) for key in keys if source.get(key) not in (None, "")}
