"""Updates the distribution's packages that nodes and the control plane run on."""

from __future__ import annotations

import os
import re
import subprocess
from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote import etcdctl, packages, ready, systemd, unit
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

UNITS = {
    "etcd": re.compile(r"etcd(-server|-client)?"),
    "haproxy": re.compile(r"haproxy"),
    "keepalived": re.compile(r"keepalived"),
    "containerd": re.compile(r"containerd|containerd\.io|moby-containerd"),
}
"""Which unit restarts for which packages; runc and kernels have none."""
OTHERS = re.compile(r"runc|moby-runc|linux-image-.+")
UPGRADE = ("--only-upgrade", "--no-install-recommends")


def updatable_packages(names: list[str]) -> list[str]:
    """Return the packages that are ours to update."""
    return [name for name in names if any(pattern.fullmatch(name) for pattern in (OTHERS, *UNITS.values()))]


def parse_upgradable_packages(simulated: str) -> list[str]:
    """Return what apt would install: `Inst runc [1.1.5+ds1-1] (1.1.5+ds1-1+deb12u1 Debian:12.4 [amd64])`."""
    return [line.split()[1] for line in simulated.splitlines() if line.startswith("Inst ")]


def units_to_restart(updated: list[str], units: list[str]) -> list[str]:
    """Return the units that must restart for the updated packages."""
    return [
        name for name in units if name in UNITS and any(UNITS[name].fullmatch(package) for package in updated)
    ]


def installed_packages() -> list[str]:
    result = subprocess.run(
        ["dpkg-query", "--show", "--showformat=${db:Status-Status} ${Package}\n"],
        capture_output=True,
        text=True,
        check=True,
    )
    return [line.split()[1] for line in result.stdout.splitlines() if line.startswith("installed ")]


def held_packages() -> list[str]:
    return subprocess.run(["apt-mark", "showhold"], capture_output=True, text=True, check=True).stdout.split()


def available_updates(names: list[str]) -> list[str]:
    """Return what updating these packages would install. Raises: Failure if apt cannot do it."""
    if not names:
        return []
    result = subprocess.run(
        ["apt-get", "--simulate", "install", *UPGRADE, *names],
        capture_output=True,
        text=True,
        check=False,
        env=dict(os.environ, LC_ALL="C.UTF-8"),
    )
    if result.returncode:
        reason = " ".join((result.stdout.partition("unmet dependencies:")[2] + result.stderr).split())
        raise Failure(
            f"apt cannot update {', '.join(names)}: {reason[:600]} (`apt-mark showhold` lists held packages)"
        )
    return parse_upgradable_packages(result.stdout)


def restart_unit(name: str) -> None:
    """Restart a unit and wait for it. etcd is restarted only while all members are healthy.

    HAProxy is reloaded instead, which re-executes its master and keeps existing connections.
    """
    if name == "etcd":
        unit.wait_for_guard({"name": name, "guard": etcdctl.HEALTHY, "guard_timeout": 60})
    if error := systemd.systemctl("reload" if name == "haproxy" else "restart", name):
        raise Failure(f"{error}\n{systemd.journal(name)}".strip())


def run(params: dict[str, Any], check: bool) -> dict[str, Any]:
    """Install available updates and restart the affected units."""
    if not check:
        packages.finish_interrupted_transaction()
        with packages.transaction([]):
            packages.update_lists()
    # apt ignores the hold of a package that it is asked for by name, and then refuses the whole update.
    held = held_packages()
    names = [name for name in updatable_packages(installed_packages()) if name not in held]
    updated_packages = available_updates(names)
    if updated_packages and not check:
        with packages.transaction([]):
            packages.install(names, *UPGRADE)
        for name in units_to_restart(updated_packages, params["units"]):
            restart_unit(name)
        ready.wait_for_units({"names": params["units"], "timeout": 120})
    diff = (
        {"prepared": "".join(f"package {name}: updated\n" for name in updated_packages)}
        if updated_packages
        else {}
    )
    return {"changed": bool(updated_packages), "updated": updated_packages, "diff": diff}
