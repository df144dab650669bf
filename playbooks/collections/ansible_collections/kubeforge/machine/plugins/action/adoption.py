"""Replace kubeadm's components, or restore them. `modules/adoption.py` documents the options."""

from typing import Any, ClassVar

from ansible_collections.kubeforge.machine.plugins.plugin_utils.remote import RemoteAction


class ActionModule(RemoteAction):
    """Runs one adoption step on the machine."""

    programs = ("adoption",)
    argument_spec: ClassVar[dict[str, dict[str, Any]]] = {
        "operation": {
            "type": "str",
            "required": True,
            "choices": [
                "save",
                "take",
                "restore",
                "wait",
                "remove",
                "finish",
                "await_pod_exit",
                "await_pod_start",
            ],
        },
        "names": {"type": "list", "elements": "str", "default": []},
        "members": {"type": "list", "elements": "str", "default": []},
        "etcd_data_hex": {"type": "str", "default": ""},
        "api_port": {"type": "int", "default": 6443},
    }

    def act(self, arguments: dict[str, Any], variables: dict[str, Any]) -> dict[str, Any]:
        return self.remote(
            arguments | {"address": variables.get("kubeforge_address", "127.0.0.1")}, variables
        )
