"""Keeps the connections through one jump host independent of each other.

ssh passes none of its options on to the ssh that connects to the jump host. It starts that one with $SHELL,
so `proxy_shell.sh` can add an option.
"""

import os
from pathlib import Path

_SHELL = Path(__file__).with_name("proxy_shell.sh")


def ssh_environment() -> dict[str, str]:
    """Return the variables to add for ssh, and for programs that start it."""
    user_shell = os.environ.get("KUBEFORGE_SSH_USER_SHELL") or os.environ.get("SHELL") or "/bin/sh"
    if not os.access(_SHELL, os.X_OK):  # The package is on a file system that is mounted with noexec.
        return {}
    return {"SHELL": str(_SHELL), "KUBEFORGE_SSH_USER_SHELL": user_shell}
