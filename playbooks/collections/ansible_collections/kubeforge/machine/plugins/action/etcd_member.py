"""Join an etcd cluster or start a new one. `modules/etcd_member.py` documents the options."""

from typing import Any, ClassVar

from ansible_collections.kubeforge.machine.plugins.plugin_utils.remote import RemoteAction


class ActionModule(RemoteAction):
    """Prepares this machine's etcd membership."""

    programs = ("systemd", "etcdctl", "etcd_member")
    argument_spec: ClassVar[dict[str, dict[str, Any]]] = {
        "name": {"type": "str", "required": True},
        "members": {"type": "list", "elements": "dict", "required": True},
        "data": {"type": "str", "required": True},
        "owner": {"type": "str", "default": "etcd"},
        "client_port": {"type": "int", "required": True},
        "cluster_exists": {"type": "bool", "default": False},
        "peer_port": {"type": "int", "required": True},
    }
