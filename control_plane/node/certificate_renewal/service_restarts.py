"""Restarts the services whose certificates changed after they started.

etcd is not included, because it reloads its certificates for each connection. No state is kept, so the next
run finishes the work of an interrupted one.
"""

import subprocess
import time
from collections.abc import Mapping
from pathlib import Path

FILES_BY_UNIT: Mapping[str, tuple[str, ...]] = {
    "kube-apiserver": ("pki/apiserver*.crt", "pki/front-proxy-client.crt"),
    "kube-controller-manager": ("controller-manager.conf",),
    "kube-scheduler": ("scheduler.conf",),
    "cloud-controller-manager": ("cloud-controller-manager.conf",),
    "cluster-dns": ("cluster-dns.conf",),
    "metrics-server": ("metrics-server.conf", "pki/metrics-server.crt"),
    "kube-proxy": ("kube-proxy.conf",),
    "kube-network": ("kube-network.conf",),
    "node-storage": ("node-storage.conf",),
    "gateway": ("gateway.conf",),
    "log-shipper": ("log-shipper.conf",),
    "metrics-relay": ("metrics-relay.conf",),
}
"""What each unit reads when it starts, in the order in which they are restarted."""


def unit_start_time(unit: str) -> float | None:
    """Return when a running unit was started, in seconds since 1970."""
    output = subprocess.run(
        ["systemctl", "show", "--property=ActiveState,InactiveExitTimestampMonotonic", unit],
        capture_output=True,
        text=True,
        check=True,
    ).stdout
    properties = dict(line.split("=", 1) for line in output.splitlines() if "=" in line)
    if properties.get("ActiveState") not in ("active", "activating"):
        return None
    seconds_ago = time.monotonic() - int(properties["InactiveExitTimestampMonotonic"]) / 1e6
    return time.time() - seconds_ago


def outdated_units(tree: Path, began_at: Mapping[str, float | None]) -> list[str]:
    """Returns the running units whose files were modified after they started.

    A time in the future comes from a wrong clock, and would restart the unit at every check.
    """
    units, now = [], time.time()
    for unit, patterns in FILES_BY_UNIT.items():
        start_time = began_at.get(unit)
        mtimes = [path.stat().st_mtime for pattern in patterns for path in tree.glob(pattern)]
        if start_time is not None and any(start_time < mtime <= now for mtime in mtimes):
            units.append(unit)
    return units


def restart_unit(unit: str) -> None:
    """Restarts a unit and waits until it is ready.

    Raises: subprocess.CalledProcessError.
    """
    subprocess.run(["systemctl", "restart", unit], check=True)
