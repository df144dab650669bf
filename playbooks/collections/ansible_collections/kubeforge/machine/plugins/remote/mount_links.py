"""Makes each mount that a service requires start that service.

After a failed mount at boot, systemd gives up on the service, and does not try again after a later mount.
`systemctl disable` removes these links like any other.
"""

from __future__ import annotations

import contextlib
import glob
import os
import pathlib
import re

from ansible_collections.kubeforge.machine.plugins.remote import command

_REQUIRED = re.compile(r'^RequiresMountsFor="(/.*)"$', re.MULTILINE)


def mount_unit(path: str) -> str:
    """Return what `systemd-escape --path --suffix=mount` does."""
    name = re.sub(rb"^\.|[^\w:./]", lambda match: b"\\x%02x" % match[0][0], path.strip("/").encode())
    return name.decode().replace("/", "-") + ".mount"


def _wanted(name: str) -> set[str]:
    try:
        match = _REQUIRED.search(pathlib.Path(command.UNITS, f"{name}.service").read_text(errors="replace"))
    except FileNotFoundError:
        return set()
    path = pathlib.PurePath(re.sub(r"\\(.)|%(%)", r"\1\2", match[1]) if match else "/")
    units = (mount_unit(str(point)) for point in (path, *path.parents) if point.name)
    return {f"{command.UNITS}/{unit}.wants/{name}.service" for unit in units if len(unit) < 250}


def _existing(name: str) -> set[str]:
    return set(glob.glob(f"{command.UNITS}/*.mount.wants/{name}.service"))


def are_current(name: str) -> bool:
    """A unit that requires no mount may have an administrator's links."""
    wanted = _wanted(name)
    return not wanted or wanted == _existing(name)


def update(name: str) -> None:
    wanted, existing = _wanted(name), _existing(name)
    for link in wanted - existing:
        os.makedirs(os.path.dirname(link), 0o755, exist_ok=True)
        os.symlink(f"{command.UNITS}/{name}.service", link)
    for link in existing - wanted if wanted else ():
        os.unlink(link)
        with contextlib.suppress(OSError):  # Other units have links there.
            os.rmdir(os.path.dirname(link))
