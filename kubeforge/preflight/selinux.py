"""Finds machines on which SELinux is enforcing, now or after the next boot.

KubeForge labels none of its files and does not turn on SELinux in containerd, so a policy could block the
services and would not separate the containers.
"""

from collections.abc import Iterator, Mapping

import msgspec

# A container sees its host's mode, which it cannot change.
SCRIPT = rt"""
if [ -e /sys/fs/selinux/enforce ] && ! systemd-detect-virt --quiet --container; then
  echo "selinux_enforce=$(cat /sys/fs/selinux/enforce)"
  echo "selinux_config=$(sed -n 's/^SELINUX=//p' /etc/selinux/config 2>/dev/null | head -n 1)"
  echo "selinux_argument=$(tr ' ' '\n' </proc/cmdline | sed -n 's/^enforcing=//p' | tail -n 1)"
fi
"""
SET_PERMISSIVE_NOW = "setenforce 0"
SET_PERMISSIVE_AT_BOOT = "sed -i 's/^SELINUX=.*/SELINUX=permissive/' /etc/selinux/config"


class Enforcement(msgspec.Struct, frozen=True, kw_only=True):
    """Whether SELinux is enforcing now, and what makes it so at boot."""

    now: bool = False
    by_config: bool = False
    by_kernel_argument: bool = False


def parse(values: Mapping[str, str]) -> Enforcement:
    """Parse the output of `SCRIPT`. The kernel's argument takes precedence over the configuration file."""
    argument = values.get("selinux_argument", "")
    return Enforcement(
        now=values.get("selinux_enforce") == "1",
        by_config=argument != "0" and values.get("selinux_config", "").lower().startswith("enforcing"),
        by_kernel_argument=argument == "1",
    )


def find_problems(enforcement: Enforcement) -> Iterator[str]:
    """Yield the problem with the steps that make SELinux permissive for good."""
    commands = [SET_PERMISSIVE_NOW] if enforcement.now else []
    if enforcement.by_config:
        commands.append(SET_PERMISSIVE_AT_BOOT)
    steps = [f"run as root: {' && '.join(commands)}"] if commands else []
    if enforcement.by_kernel_argument:
        steps.insert(0, "remove enforcing=1 from the kernel's command line and reboot")
    if steps:
        state = "is enforcing" if enforcement.now else "will be enforcing after the next boot"
        yield (
            f"SELinux {state}, which KubeForge does not support; to make it permissive, "
            f"{', then '.join(steps)}"
        )
