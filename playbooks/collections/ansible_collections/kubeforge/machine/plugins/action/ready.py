"""Wait until systemd units are active. `modules/ready.py` documents the options."""

from typing import Any, ClassVar

from ansible_collections.kubeforge.machine.plugins.plugin_utils.remote import RemoteAction


class ActionModule(RemoteAction):
    """Waits for the units, then records the release that the machine runs."""

    programs = ("systemd", "managed_files", "releases", "ready")
    argument_spec: ClassVar[dict[str, dict[str, Any]]] = {
        "names": {"type": "list", "elements": "str", "required": True},
        "timeout": {"type": "int", "default": 300},
        "release": {"type": "str", "default": ""},
        "held": {"type": "bool", "default": False},
    }

    def act(self, arguments: dict[str, Any], variables: dict[str, Any]) -> dict[str, Any]:
        if arguments.pop("held", False):
            # Only this call reports a service that keeps crashing as drift.
            self._record_call(arguments, {}, variables)
            return {"changed": False, **self.rendered_call(arguments, variables)}
        return self.remote(arguments, variables)
