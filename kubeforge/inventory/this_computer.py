"""Finds the addresses of the admin host, for a machine with `ansible_connection: local`."""

import ipaddress
import json
import os
import pwd
import shutil
import subprocess
from pathlib import Path
from typing import Any

_MACHINE_DIRECTORIES = (
    "/etc/kubeforge",
    "/etc/kubernetes",
    "/opt/kubeforge",
    "/var/lib/containerd",
    "/var/lib/etcd",
    "/var/lib/kube-apiserver",
    "/var/lib/kubeforge",
    "/var/lib/kubelet",
)
"""`up` writes to these, and `down` deletes them."""


def _list(*arguments: str) -> list[dict[str, Any]]:
    program = shutil.which("ip", path=f"{os.environ.get('PATH', '')}:/usr/sbin:/sbin")
    if program is None:
        raise OSError("the program ip is missing; it needs Linux with the package iproute2")
    result = subprocess.run([program, "-json", *arguments], capture_output=True, text=True, check=False)
    if result.returncode:
        raise OSError(f"ip {' '.join(arguments)} failed: {result.stderr.strip()}")
    return list(json.loads(result.stdout or "[]"))


def addresses() -> list[str]:
    """Return the addresses that other machines can use. The one for the default route comes first.

    Raises: OSError.
    """
    routes = [route for family in ("-4", "-6") for route in _list(family, "route", "show", "default")]
    return order_addresses(_list("address", "show", "up"), routes)


def order_addresses(links: list[dict[str, Any]], default_routes: list[dict[str, Any]]) -> list[str]:
    """Order the addresses in the output of `ip -json`: IPv4 first, and then by their default route."""
    devices = [route.get("dev") for route in default_routes]
    sources = {route.get("prefsrc") for route in default_routes}
    ranked = [
        (
            link.get("ifname") not in devices,
            entry["family"] != "inet",
            devices.index(link["ifname"]) if link.get("ifname") in devices else 0,
            entry["local"] not in sources,
            bool(entry.get("temporary")),
            position,
            entry["local"],
        )
        for link in links
        for position, entry in enumerate(link.get("addr_info", ()))
        if entry.get("scope") == "global"
    ]
    return [rank[-1] for rank in sorted(ranked)]


def user() -> str:
    """Return the name of the user whom local commands run as."""
    try:
        return pwd.getpwuid(os.geteuid()).pw_name
    except KeyError:
        return str(os.geteuid())


def endangered_directory(path: Path) -> str:
    """Return the directory of the cluster's machines that contains `path`, if any."""
    return next(
        (
            directory
            for directory in _MACHINE_DIRECTORIES
            if path.absolute().is_relative_to(directory)
            or path.resolve().is_relative_to(Path(directory).resolve())
        ),
        "",
    )


def is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
