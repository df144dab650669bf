"""Install distribution updates for the cluster's software. `modules/updates.py` documents the options."""

from typing import Any, ClassVar

from ansible_collections.kubeforge.machine.plugins.plugin_utils.remote import RemoteAction


class ActionModule(RemoteAction):
    """Upgrades the packages and restarts the affected units."""

    programs = ("systemd", "managed_files", "releases", "packages", "etcdctl", "unit", "ready", "updates")
    argument_spec: ClassVar[dict[str, dict[str, Any]]] = {
        "units": {"type": "list", "elements": "str", "required": True},
    }
