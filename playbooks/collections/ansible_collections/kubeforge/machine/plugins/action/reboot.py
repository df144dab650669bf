"""Reboot the machine. `modules/reboot.py` documents the options."""

from typing import Any, ClassVar

from ansible.plugins.action import reboot
from ansible_collections.kubeforge.machine.plugins.plugin_utils import ssh_limits, sudo_prompts


class ActionModule(reboot.ActionModule):  # type: ignore[misc]  # ansible has no types
    """Ansible's own action, without the modules that it would run to find out how to reboot."""

    argument_spec: ClassVar[dict[str, dict[str, Any]]] = {"msg": {"type": "str"}}

    # A machine that is a container shares its host's boot ID, which does not change when it restarts.
    DEFAULT_BOOT_TIME_COMMAND = (
        "cat /proc/sys/kernel/random/boot_id; systemctl show --property=UserspaceTimestampMonotonic"
    )

    def run(self, tmp: Any = None, task_vars: dict[str, Any] | None = None) -> dict[str, Any]:
        self.validate_argument_spec(argument_spec=self.argument_spec)
        ssh_limits.apply(self._connection)
        sudo_prompts.apply(self._connection)
        return dict(super().run(tmp, task_vars))

    def get_distribution(self, task_vars: dict[str, Any]) -> dict[str, str]:
        return {"name": "debian", "version": "", "family": "debian"}

    def get_shutdown_command(self, task_vars: dict[str, Any], distribution: dict[str, str]) -> str:
        return "/sbin/shutdown"
