"""The base of the collection's actions, which run small Python programs on the machine.

A stock module costs up to half a second of CPU time, mostly to unpack and compile Ansible's library for each
call. The programs in `plugins/remote` need only the standard library. They are sent to `python3` over
standard input, leave no files behind, and respond with one line of JSON.

Each program has `run(params, check)`, which returns the result or raises `Failure` with a message for the
user. `replies.py` declares the fields of that result. Stock modules must not run on a machine, because
Ansible obeys whatever their result says.

If the variable `kubeforge_records` names a directory, each task appends its first call to a file there that
is named after the machine. `remote/drift.py` can repeat those calls without Ansible.
"""

import json
import os
import shlex
from typing import Any, ClassVar

from ansible.errors import AnsibleActionFail
from ansible.plugins.action import ActionBase
from ansible_collections.kubeforge.machine.plugins.plugin_utils import (
    replies,
    resident,
    ssh_limits,
    sudo_prompts,
    threads,
)
from ansible_collections.kubeforge.machine.plugins.plugin_utils.protocol import (
    START,
    encode_request,
    parse_result,
    python_script,
)

_MAX_TEMPORARY_PATH_BYTES = 512


class RemoteAction(ActionBase):  # type: ignore[misc]  # ansible has no types
    """An action that sends `programs`, with those they import, and calls the last one's `run`."""

    programs: ClassVar[tuple[str, ...]]
    argument_spec: ClassVar[dict[str, dict[str, Any]]] = {}

    _is_recorded = False

    def run(self, tmp: Any = None, task_vars: dict[str, Any] | None = None) -> dict[str, Any]:
        result: dict[str, Any] = super().run(tmp, task_vars)
        ssh_limits.apply(self._connection)
        sudo_prompts.apply(self._connection)
        threads.allow_other_threads_during_io(self._connection)
        result.update(self.act(self.arguments(), task_vars or {}))
        return result

    def arguments(self) -> dict[str, Any]:
        """Return the task's arguments, checked against `argument_spec`."""
        _, validated_args = self.validate_argument_spec(argument_spec=self.argument_spec)
        return dict(validated_args)

    def act(self, arguments: dict[str, Any], variables: dict[str, Any]) -> dict[str, Any]:
        """Perform the action. By default, pass the arguments to the programs unchanged."""
        return self.remote(arguments, variables)

    def remote(self, params: dict[str, Any], variables: dict[str, Any]) -> dict[str, Any]:
        """Run the programs on the machine and return the result of the last one's `run`."""
        data = encode_request(self.programs, params, check=bool(self._task.check_mode))
        python = self._templar.template(variables.get("ansible_python_interpreter"))
        script = python_script(f'-I -c "{START}"', python)
        with resident.prefer_resident_process(self._connection):
            exec_result = self._low_level_execute_command(script, in_data=data)
        if (reply := parse_result(exec_result["stdout"])) is not None:
            result = replies.accept(self.programs[-1], reply)
            self._record_call(params, result, variables)
            return result
        message = (exec_result["stderr"] or exec_result["stdout"]).strip()[-800:]
        raise AnsibleActionFail(
            f"Python on the machine returned no result (exit code {exec_result['rc']}): {message}"
        )

    def _make_tmp_path(self, remote_user: str | None = None) -> str:
        """Return a new directory on the machine, which chooses its name.

        The name becomes part of a command for sftp, which reads the rest of a long line as another command,
        and can run commands on the admin host.
        """
        path = str(super()._make_tmp_path(remote_user))
        if (
            not (path.startswith("/") and path.isprintable())
            or len(shlex.quote(path).encode()) > _MAX_TEMPORARY_PATH_BYTES
        ):
            raise AnsibleActionFail("the machine's reply has an invalid name for a temporary directory")
        return path

    def rendered_call(
        self, params: dict[str, Any], variables: dict[str, Any], held: str = ""
    ) -> dict[str, str]:
        """Return the part of the result with which `kubeforge` makes this call later in a rollout.

        It is empty until a change is held back. See `kubeforge.converge.rendered_calls`.
        """
        rollout = variables.get("kubeforge_rollout")
        if not (rollout and rollout["step"] == "hold" and os.path.exists(rollout["held"])):
            return {}
        call = {"task": self._task.get_name(), "programs": self.programs, "params": params, "held": held}
        return {"rendered_call": json.dumps(call, default=str)}

    def build_call_record(self, params: dict[str, Any]) -> dict[str, Any]:
        """Return the `params` of the call's record, and any `sources` that it read on the admin host."""
        return {"params": params}

    def _record_call(self, params: dict[str, Any], result: dict[str, Any], variables: dict[str, Any]) -> None:
        if self._is_recorded or not variables.get("kubeforge_records"):
            return
        self._is_recorded = True
        machine_facts = result.get("ansible_facts", {}).get("kubeforge_machine", {})
        # The roles raise the inotify limits themselves.
        observed_values = (
            result.get("observed")
            or result.get("versions")
            or {key: machine_facts[key] for key in machine_facts if key != "inotify_limits"}
        )
        # These two describe this run, and not the machine's desired state.
        stable_params = params | {key: None for key in ("rollout", "changed") if key in params}
        task_call = {
            "role": self._task._role.get_name() if self._task._role else "",
            "task": self._task.name,
            "programs": self.programs,
            "observed": observed_values,
            **self.build_call_record(stable_params),
        }
        with open(f"{variables['kubeforge_records']}/{variables['inventory_hostname']}", "a") as file:
            file.write(f"{json.dumps(task_call, default=str)}\n")
