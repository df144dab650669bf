"""Create system users for services. `modules/users.py` documents the options."""

from typing import Any, ClassVar

from ansible_collections.kubeforge.machine.plugins.plugin_utils.remote import RemoteAction


class ActionModule(RemoteAction):
    """Adds missing users and their shared group."""

    programs = ("users",)
    argument_spec: ClassVar[dict[str, dict[str, Any]]] = {
        "names": {"type": "list", "elements": "str", "required": True},
        "group": {"type": "str", "required": True},
    }
