"""Restart running units. `modules/restart.py` documents the options."""

from typing import Any, ClassVar

from ansible_collections.kubeforge.machine.plugins.plugin_utils.remote import RemoteAction


class ActionModule(RemoteAction):
    """Queues the restarts without waiting for them."""

    programs = ("systemd", "restart")
    argument_spec: ClassVar[dict[str, dict[str, Any]]] = {
        "names": {"type": "list", "elements": "str", "required": True},
    }
