"""Remove the features that a machine should no longer have. `modules/prune.py` documents the options."""

from typing import Any, ClassVar

from ansible_collections.kubeforge.machine.plugins.plugin_utils.remote import RemoteAction


class ActionModule(RemoteAction):
    """Compares the machine's records with the wanted features."""

    programs = ("prune",)
    argument_spec: ClassVar[dict[str, dict[str, Any]]] = {
        "features": {"type": "dict", "required": True},
        "wanted": {"type": "list", "elements": "str", "required": True},
        "volume_directory": {"type": "str", "default": ""},
        "held": {"type": "bool", "default": False},
        "used_while_held": {"type": "list", "elements": "str", "default": []},
        "only_volumes": {"type": "bool", "default": False},
    }

    def act(self, arguments: dict[str, Any], variables: dict[str, Any]) -> dict[str, Any]:
        return self.remote(arguments, variables) | self.rendered_call(arguments | {"held": False}, variables)

    def build_call_record(self, params: dict[str, Any]) -> dict[str, Any]:
        return {"params": params | {"held": False}}
