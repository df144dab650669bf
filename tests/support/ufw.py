"""This computer's ufw, with the package's default settings, in another network namespace."""

import shutil
from collections.abc import Callable
from pathlib import Path

from tests.component.netns import Namespace


def stock_ufw(space: Namespace, directory: Path) -> Callable[[str], None]:
    """Returns a function that runs ufw with these arguments. Shell commands may follow them."""
    settings = directory / "ufw"
    shutil.copytree("/usr/share/ufw/iptables", settings)
    shutil.copy("/usr/share/ufw/ufw.conf", settings)
    (settings / "applications.d").mkdir()
    (settings / "sysctl.conf").touch()

    def ufw(arguments: str) -> None:
        space.exec(
            "unshare", "--mount", "sh", "-c", f"mount --bind {settings} /etc/ufw || exit; ufw {arguments}"
        )

    ufw("logging off")
    return ufw
