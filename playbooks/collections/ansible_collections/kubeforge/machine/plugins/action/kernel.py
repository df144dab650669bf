"""Load kernel modules and set sysctls. `modules/kernel.py` documents the options."""

from typing import Any, ClassVar

from ansible_collections.kubeforge.machine.plugins.plugin_utils.remote import RemoteAction


class ActionModule(RemoteAction):
    """Applies the kernel settings, recording original sysctl values for a reset."""

    programs = ("kernel",)
    argument_spec: ClassVar[dict[str, dict[str, Any]]] = {
        "modules": {"type": "list", "elements": "str", "default": []},
        "sysctls": {"type": "dict", "default": {}},
        "own_kernel_sysctls": {"type": "dict", "default": {}},
        "minimums": {"type": "dict", "default": {}},
        "set_by_services": {"type": "list", "elements": "str", "default": []},
        "needs": {"type": "list", "elements": "str", "default": []},
    }
