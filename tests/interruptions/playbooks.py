"""Replaces ansible-playbook, which takes seconds for each run.

Ansible renders a playbook once for each generated inventory, without machines. Each run then passes the
rendered tasks through the collection's actions to the stand-in machines.
"""

import base64
import contextlib
import fcntl
import hashlib
import importlib
import itertools
import json
import os
import pkgutil
import shutil
import types
from collections import Counter
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import jinja2.nativetypes
import pytest
from ansible_collections.kubeforge.machine.plugins import action
from ansible_collections.kubeforge.machine.plugins.plugin_utils import protocol, remote, resident

from kubeforge.converge import ansible, events
from kubeforge.state import local as states
from tests.interruptions import logins, programs
from tests.interruptions.machines import Machine

type Task = dict[str, Any]
_ACTIONS = {
    module.name: importlib.import_module(f"{action.__name__}.{module.name}").ActionModule
    for module in pkgutil.iter_modules(action.__path__)
}
_REPLY = {"changed": True, "written": [], "stdout": "", "name": "eth0", "rc": 0, "needs_edit": False}
_VARIABLES_OF_ONE_RUN = {
    "kubeforge_rollout",
    "kubeforge_records",
    "kubeforge_sockets",
    "ansible_control_path",
    "kubeforge_data_revision",
}
_PATH_VARIABLES = {"kubeforge_data_file", "kubeforge_data_changes"}
_STATE = "/STATE"
_JINJA = jinja2.nativetypes.NativeEnvironment(undefined=jinja2.ChainableUndefined)
_JINJA.tests["exists"] = os.path.exists


class Player:
    """`cache` has the rendered playbooks, which all cases share."""

    def __init__(self, cache: Path, machines: Mapping[str, Machine], sessions: logins.Logins) -> None:
        self._cache, self._machines, self._logins = cache, machines, sessions
        self._run_ansible, self._is_check = ansible.run, False

    def install(self, patch: pytest.MonkeyPatch) -> None:
        render = ansible.render_ansible_cfg
        callbacks = Path(__file__).with_name("callback")
        patch.setattr(
            ansible,
            "render_ansible_cfg",
            lambda *arguments: (
                render(*arguments)
                .replace("callback_plugins = ", f"callback_plugins = {callbacks}:")
                .replace("kubeforge.machine.resident", "record_tasks")
            ),
        )
        patch.setattr(ansible, "create_ssh_control_directory", lambda state: None)
        patch.setattr(ansible, "run", self._run)
        patch.setattr(remote, "encode_request", lambda names, params, check: (names[-1], params))
        patch.setattr(resident, "prefer_resident_process", contextlib.nullcontext)

    def _run(
        self,
        playbook: str,
        state: states.ClusterState,
        machines: int,
        on_event: ansible.OnEvent,
        *,
        arguments: Sequence[str] = (),
        inventory_file: Path | None = None,
        **_: object,
    ) -> ansible.PlaybookResult:
        self._is_check = "--check" in arguments
        arguments = [argument for argument in arguments if argument not in ("--check", "--diff")]
        options = dict(zip(arguments[::2], arguments[1::2], strict=True))
        variables = json.loads(options.pop("--extra-vars", "{}"))
        limit, tags, skipped_tags = (
            set(filter(None, options.pop(name, "").split(",")))
            for name in ("--limit", "--tags", "--skip-tags")
        )
        assert not options, options
        tasks = [
            task
            for task in self._render(playbook, state, inventory_file, variables)
            if (not limit or task["host"] in limit)
            and (not tags or {"always", *tags} & set(task["tags"]))
            and not skipped_tags & set(task["tags"])
        ]
        results, failed_hosts, changed_roles = list[events.Event](), set[str](), set[tuple[str, str]]()
        for _, play in itertools.groupby(tasks, lambda task: task["play"]):
            hosts = set()
            for task in play:
                hosts.add(task["host"])
                if task["host"] not in failed_hosts and (
                    event := self._replay(task, variables, changed_roles)
                ):
                    results.append(event)
                    on_event(event)
                    if event.status in ("failed", "unreachable"):
                        failed_hosts.add(event.host)
            if hosts <= failed_hosts:
                break
        counts = Counter(event.host for event in results if event.status == "changed")
        stats = events.Event(
            event="stats", hosts={task["host"]: {"changed": counts[task["host"]]} for task in tasks}
        )
        failures = tuple(events.collect_failures(results))
        summary = events.summarize_events([*results, stats])
        log = Path(os.devnull)
        return ansible.PlaybookResult(code=2 * bool(failures), failures=failures, summary=summary, log=log)

    def _render(
        self,
        playbook: str,
        state: states.ClusterState,
        inventory_file: Path | None,
        variables: dict[str, Any],
    ) -> list[Task]:
        inventory_file = inventory_file or state.ansible_dir / "inventory.yml"
        fixed = {name: value for name, value in variables.items() if name not in _VARIABLES_OF_ONE_RUN}
        fixed |= {name: f"/{name}" for name in _PATH_VARIABLES & fixed.keys()}
        joining = sorted(
            path.parent.name for path in state.machines_dir.glob(f"*/{states.BOOTSTRAP_KUBECONFIG}")
        )
        inputs = repr((playbook, inventory_file.read_text(), fixed, joining)).replace(str(state.root), _STATE)
        path = self._cache / f"{Path(playbook).stem}-{hashlib.sha256(inputs.encode()).hexdigest()[:16]}"
        with path.with_suffix(".lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not path.exists():
                recorded = path.with_suffix(".recorded")
                recorded.write_text("")
                reply = programs.FACTS | _REPLY
                result = self._run_ansible(
                    playbook,
                    states.ClusterState(path.with_suffix(".state")),
                    len(self._machines),
                    lambda event: None,
                    arguments=("--extra-vars", json.dumps(fixed)),
                    secrets={"RECORDED_TASKS": str(recorded), "RECORDED_REPLY": json.dumps(reply)},
                    inventory_file=inventory_file,
                )
                assert not result.failures, result
                recorded.write_text(recorded.read_text().replace(str(state.root), _STATE))
                recorded.replace(path)
        text = path.read_text().replace(_STATE, str(state.root))
        for name in _PATH_VARIABLES & fixed.keys():
            text = text.replace(f"/{name}", variables[name])
        return sorted(map(json.loads, text.splitlines()), key=lambda task: (task["play"], task["host"]))

    def _replay(
        self, task: Task, variables: dict[str, Any], changed_roles: set[tuple[str, str]]
    ) -> events.Event | None:
        machine, arguments = self._machines[task["host"]], task["arguments"]
        if not all(_JINJA.compile_expression(condition)(variables) for condition in task["when"]):
            return None
        arguments |= {
            key: _JINJA.from_string(text).render(variables) for key, text in task["templates"].items()
        }
        variables = variables | {"inventory_hostname": machine.name, "kubeforge_address": machine.address}
        plugin = self._action(task)
        try:
            if task["action"] == "files":
                plugin._source_digests = _copy_current_files(arguments["files"])
                result = plugin.remote(arguments, variables)
            elif task["action"] == "datastore":
                result = _use_datastore(plugin, machine, arguments, variables)
            elif task["action"] in programs.REAL:
                if task["action"] == "unit":
                    # While it rendered the task, Ansible was told that everything had changed.
                    roles = (
                        task["role"],
                        *(["python_services"] if "pyvenv" in str(arguments["reads"]) else []),
                    )
                    arguments["changed"] &= any((machine.name, role) in changed_roles for role in roles)
                result = plugin.act(arguments, variables)
            else:
                result = plugin.remote(arguments, variables)
            status = "failed" if result.get("failed") else "changed" if result["changed"] else "ok"
        except logins.Broken:
            result, status = {"msg": "the connection broke"}, "unreachable"
        if status == "changed" and task["action"] in ("files", "runtime"):
            changed_roles.add((machine.name, task["role"]))
        return events.Event(
            event="result",
            host=machine.name,
            task=plugin._task.get_name(),
            status=status,
            tags=tuple(task["tags"]),
            output={"msg": result.get("msg", "")},
            rendered_call=result.get("rendered_call", ""),
        )

    def _action(self, task: Task) -> Any:
        """Return the task's action plugin, with as much of Ansible around it as it uses."""

        def execute(command: str, in_data: tuple[str, dict[str, Any]]) -> dict[str, str]:
            return {
                "stdout": protocol.MARK
                + json.dumps(self._logins.call(task["host"], *in_data, check=self._is_check))
            }

        plugin = object.__new__(_ACTIONS[task["action"]])
        plugin._task = types.SimpleNamespace(
            name=task["name"],
            get_name=lambda: " : ".join(filter(None, (task["role"], task["name"]))),
            check_mode=self._is_check,
            _role=task["role"] and types.SimpleNamespace(get_name=lambda: task["role"]),
        )
        plugin._templar, plugin._connection = types.SimpleNamespace(template=lambda value: value), None
        plugin._low_level_execute_command = execute
        return plugin


def _copy_current_files(files: list[dict[str, Any]]) -> dict[str, str]:
    """Read the copied files again, because keys differ between cases. Return their digests."""
    digests = {}
    for file in files:
        if (source := file.pop("copy")) and os.path.isabs(source):
            content = Path(source).read_bytes()
            file["content"], digests[source] = (
                base64.b64encode(content).decode(),
                hashlib.sha256(content).hexdigest(),
            )
    return digests


def _use_datastore(
    plugin: Any, machine: Machine, arguments: Task, variables: dict[str, Any]
) -> dict[str, Any]:
    """Run the program `datastore`, and copy its files as the action does over SFTP."""
    paths = {key: arguments[key] for key in ("file", "changes") if arguments[key]}
    is_download = arguments["operation"] == "save"
    for key, path in paths.items():
        machine.path(f"tmp/{key}").unlink(missing_ok=True)
        if not is_download:
            shutil.copyfile(path, machine.path(f"tmp/{key}"))
    revision = variables.get("kubeforge_data_revision", 0)
    result = plugin.remote(
        arguments | {key: f"/tmp/{key}" for key in paths} | {"revision": revision}, variables
    )
    if is_download and not result.get("failed"):
        shutil.copyfile(machine.path("tmp/file"), paths["file"])
    return result
