"""Run a shell script. `modules/shell.py` documents the options."""

from typing import Any, ClassVar

from ansible_collections.kubeforge.machine.plugins.plugin_utils.remote import RemoteAction


class ActionModule(RemoteAction):
    """Runs the script, and fails with its exit code as Ansible's own `shell` does."""

    programs = ("shell",)
    argument_spec: ClassVar[dict[str, dict[str, Any]]] = {"script": {"type": "str", "required": True}}

    _is_recorded = True  # A script cannot say what it would change, so drift detection must not repeat it.

    def act(self, arguments: dict[str, Any], variables: dict[str, Any]) -> dict[str, Any]:
        if self._task.check_mode:
            return {"changed": False, "skipped": True, "msg": "scripts do not run in check mode"}
        # Conditions such as `changed_when` read the output even if the step has failed.
        result: dict[str, Any] = {"stdout": "", "stderr": ""} | self.remote(arguments, variables)
        return result | {"failed": True, "msg": "non-zero return code"} if result.get("rc") else result
