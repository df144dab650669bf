"""Checks the systemd units that kube-network manages."""

from control_plane.component_base import subprocesses


async def is_running(name: str) -> bool:
    try:
        await subprocesses.run("systemctl", "is-active", "--quiet", name)
    except subprocesses.CommandError:
        return False
    return True
