"""SSH arguments for other installers' bastion hosts; pure."""

import shlex


def bastion_ssh_args(address: str, user: str, port: int | None, key: str) -> str:
    """Return `ansible_ssh_common_args` for machines behind a bastion."""
    if not key:
        return f"-o ProxyJump={user}@{address}{f':{port}' if port else ''}"
    command = ["ssh", "-W", "%h:%p", "-i", key, *(["-p", str(port)] if port else []), f"{user}@{address}"]
    return f"-o ProxyCommand={shlex.quote(' '.join(command))}"
