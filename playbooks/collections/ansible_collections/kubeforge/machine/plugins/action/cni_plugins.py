"""Copy the reference CNI plugins. `modules/cni_plugins.py` documents the options."""

from typing import Any, ClassVar

from ansible_collections.kubeforge.machine.plugins.plugin_utils.remote import RemoteAction


class ActionModule(RemoteAction):
    """Copies the plugins on the machine, and records which files are ours."""

    programs = ("cni_plugins",)
    argument_spec: ClassVar[dict[str, dict[str, Any]]] = {
        "source": {"type": "str", "required": True},
        "directory": {"type": "str", "required": True},
        "required": {"type": "list", "elements": "str", "default": []},
        "cni_version": {"type": "str", "default": "1.0.0"},
    }
