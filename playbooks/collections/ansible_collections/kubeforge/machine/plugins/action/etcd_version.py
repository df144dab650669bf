"""Wait for etcd's cluster version. `modules/etcd_version.py` documents the options."""

from typing import Any, ClassVar

from ansible_collections.kubeforge.machine.plugins.plugin_utils.remote import RemoteAction


class ActionModule(RemoteAction):
    """Polls the local etcd member until the cluster has the version."""

    programs = ("etcd_version",)
    argument_spec: ClassVar[dict[str, dict[str, Any]]] = {
        "version": {"type": "str", "required": True},
        "entries": {"type": "int", "default": 0},
    }
