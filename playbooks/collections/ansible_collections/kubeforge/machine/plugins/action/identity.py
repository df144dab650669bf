"""Record which cluster owns the machine. `modules/identity.py` documents the options."""

from typing import Any, ClassVar

from ansible_collections.kubeforge.machine.plugins.plugin_utils.remote import RemoteAction


class ActionModule(RemoteAction):
    """Writes machine.json and saves the current release for a rollback."""

    programs = ("systemd", "managed_files", "releases", "identity")
    argument_spec: ClassVar[dict[str, dict[str, Any]]] = {"identity": {"type": "dict", "required": True}}
