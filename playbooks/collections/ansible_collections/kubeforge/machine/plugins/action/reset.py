"""Remove what the roles put on a machine. `modules/reset.py` documents the options."""

from typing import Any, ClassVar

from ansible_collections.kubeforge.machine.plugins.plugin_utils.remote import RemoteAction


class ActionModule(RemoteAction):
    """Uninstalls KubeForge and restores the files that it replaced."""

    programs = ("systemd", "managed_files", "kernel", "purge", "safe_remove", "reset")
    argument_spec: ClassVar[dict[str, dict[str, Any]]] = {
        name: {"type": "list", "elements": "str", "default": []}
        for name in (
            "units",
            "mounts",
            "cleanups",
            "links",
            "tables",
            "chains",
            "pod_cidrs",
            "wanted",
            "paths",
            "kept",
            "written",
            "users",
            "unused_directories",
        )
    } | {
        "group": {"type": "str", "required": True},
        "features": {"type": "dict", "default": {}},
        "linked": {"type": "dict", "default": {}},
        "services": {"type": "dict", "default": {}},
        "container_runtime_endpoint": {"type": "str", "default": ""},
    }
