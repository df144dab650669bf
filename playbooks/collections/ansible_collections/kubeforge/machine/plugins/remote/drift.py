"""Finds out in one call whether a machine still is as the roles left it.

It repeats the recorded calls of the roles' tasks in check mode, so it notices exactly what they would.
"""

from __future__ import annotations

import base64
import hashlib
import sys
from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote import packages, systemd, undo
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure


def _with_file_content(file: dict[str, Any]) -> dict[str, Any]:
    """Return a file of the program `files`, whose record has only a digest. Raises: Failure, OSError."""
    with open(file["dest"], "rb") as stream:
        content = stream.read()
    if hashlib.sha256(content).hexdigest() != file["sha256"]:
        raise Failure(f"{file['dest']} differs")
    return file | {"content": base64.b64encode(content).decode()}


def _describe_drift(task_call: dict[str, Any]) -> str:
    """Return what the call would change, or an empty string. Raises: Failure, OSError."""
    program, params = task_call["programs"][-1], task_call["params"]
    if program == "files":
        params = params | {"files": [_with_file_content(file) for file in params["files"]]}
    elif program == "runtime":
        # Reading every file is left to the roles, which run with `--full` and when a service fails.
        params = params | {"sizes_only": True}
    # These two do nothing in check mode.
    elif program == "ready":
        units = systemd.show_all(params["names"])
        if stopped_units := [name for name in units if units[name].get("ActiveState") != "active"]:
            return f"{stopped_units[0]} is not active"
    elif program == "rollout":
        log = undo.read()
        return "a rollout was interrupted" if not log["healthy"] and (log["files"] or log["units"]) else ""
    result = sys.modules[f"{__name__.rpartition('.')[0]}.{program}"].run(params, True)
    observed_values = (
        result.get("observed")
        or result.get("versions")
        or result.get("ansible_facts", {}).get("kubeforge_machine", {})
    )
    if result["changed"] or any(
        observed_values.get(key) != value for key, value in task_call["observed"].items()
    ):
        return f"the task '{task_call['task']}' has work to do"
    return ""


def _prefetch(task_calls: list[dict[str, Any]]) -> None:
    """Ask systemd and dpkg once for everything that the calls will look at."""
    units, names = [], []
    for task_call in task_calls:
        if task_call["programs"][-1] == "unit":
            units.append(task_call["params"]["name"])
        elif task_call["programs"][-1] == "packages":
            names += [name for choices in task_call["params"]["names"] for name in choices.split("|")]
    systemd.PREFETCHED.update(systemd.show_all(list(dict.fromkeys(units))))
    if names:
        packages.PREFETCHED.update(dict.fromkeys(names) | packages.installed_versions(names))


def run(params: dict[str, Any], check: bool) -> dict[str, Any]:
    """Return the first difference as `drift`, which is empty if there is none."""
    _prefetch(params["calls"])
    try:
        differences = filter(None, map(_describe_drift, params["calls"]))
        return {"changed": False, "drift": next(differences, "")}
    finally:
        systemd.PREFETCHED.clear()
        packages.PREFETCHED.clear()
