"""Begin, finish or revert a machine's part of a rollout. `modules/rollout.py` documents the options."""

from typing import Any, ClassVar

from ansible_collections.kubeforge.machine.plugins.plugin_utils.rollouts import RolloutAction


class ActionModule(RolloutAction):
    """Commits or reverts the changes in the machine's undo log."""

    programs = ("rollout",)
    argument_spec: ClassVar[dict[str, dict[str, Any]]] = {
        "operation": {
            "type": "str",
            "choices": ["begin", "resume", "finish", "commit", "revert"],
            "required": True,
        },
    }
