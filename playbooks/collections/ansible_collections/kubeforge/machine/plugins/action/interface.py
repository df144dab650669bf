"""Find the interface that has an address. `modules/interface.py` documents the options."""

from typing import Any, ClassVar

from ansible_collections.kubeforge.machine.plugins.plugin_utils.remote import RemoteAction


class ActionModule(RemoteAction):
    """Returns the interface's `name`."""

    programs = ("interface",)
    argument_spec: ClassVar[dict[str, dict[str, Any]]] = {
        "address": {"type": "str", "required": True},
        "required": {"type": "bool", "default": True},
    }
