"""Run a systemd unit with its current configuration. `modules/unit.py` documents the options."""

from typing import Any, ClassVar

from ansible_collections.kubeforge.machine.plugins.plugin_utils.rollouts import RolloutAction


class ActionModule(RolloutAction):
    """Starts, stops, restarts or reloads a unit as needed."""

    programs = ("unit",)
    argument_spec: ClassVar[dict[str, dict[str, Any]]] = {
        "name": {"type": "str", "required": True},
        "state": {"type": "str", "choices": ["started", "stopped", "on_demand"], "default": "started"},
        "changed": {"type": "bool", "default": False},
        "reads": {"type": "list", "elements": "str", "default": []},
        "reload": {"type": "bool", "default": False},
        "rolling": {"type": "bool", "default": False},
        "guard": {"type": "list", "elements": "str", "default": []},
        "guard_timeout": {"type": "int", "default": 60},
    }

    def unit_to_hold(self, params: dict[str, Any]) -> str:
        return str(params["name"])
