"""Return to the previous release. `modules/rollback.py` documents the options."""

from typing import Any, ClassVar

from ansible_collections.kubeforge.machine.plugins.plugin_utils.remote import RemoteAction


class ActionModule(RemoteAction):
    """Restores the saved release's files and restarts the affected units."""

    programs = (
        "systemd",
        "managed_files",
        "releases",
        "atomic_write",
        "runtime",
        "etcdctl",
        "unit",
        "ready",
        "rollback",
    )
    argument_spec: ClassVar[dict[str, dict[str, Any]]] = {
        "units": {"type": "list", "elements": "str", "required": True},
        "release": {"type": "str", "default": ""},
    }
