"""Checks the kernel's IPVS and scheduler modules, and sets the required sysctls.

Source: k8s.io/kubernetes/pkg/proxy/ipvs (supported.go; proxier.go, NewProxier).
"""

import math
from pathlib import Path
from typing import Final

from control_plane.component_base import subprocesses
from control_plane.component_base.flags import UsageError
from control_plane.node.kube_proxy.config import IpvsSettings

_SYSCTL: Final = Path("/proc/sys/net")
#: A documentation address (RFC 5737), which no Service uses.
_PROBE_SERVER: Final = ("-t", "198.51.100.0:20000")
_REQUIRED_SYSCTLS: Final = {
    # Required for masquerading IPVS traffic.
    "ipv4/vs/conntrack": 1,
    # Redirect the clients of a removed real server.
    "ipv4/vs/expire_nodest_conn": 1,
    "ipv4/vs/expire_quiescent_template": 1,
    "ipv4/ip_forward": 1,
}
#: Every node holds the Service addresses, so none may announce them by ARP.
_STRICT_ARP: Final = {"ipv4/conf/all/arp_ignore": 1, "ipv4/conf/all/arp_announce": 2}


async def prepare_kernel(settings: IpvsSettings, directory: Path = _SYSCTL) -> None:
    """Prepares the kernel for IPVS mode.

    Raises: UsageError if the kernel does not support it.
    """
    await _probe_scheduler(settings.scheduler)
    for name, value in (_REQUIRED_SYSCTLS | (_STRICT_ARP if settings.strict_arp else {})).items():
        path = directory / name
        try:
            if path.read_text().strip() != str(value):
                path.write_text(str(value))
        except OSError as error:
            raise UsageError(f"mode ipvs needs {path} to be {value}: {error.strerror}") from error
    if any(settings.timeouts):
        # Zero keeps the kernel's value.
        timeouts = [str(math.ceil(seconds)) for seconds in settings.timeouts]
        try:
            await subprocesses.run("ipvsadm", "--set", *timeouts)
        except subprocesses.CommandError as error:
            raise UsageError(f"cannot set the ipvs timeouts: {error}") from error


async def _probe_scheduler(scheduler: str) -> None:
    """Creates a test virtual server, which makes the kernel load the scheduler."""
    try:
        await subprocesses.run("ipvsadm", "-A", *_PROBE_SERVER, "-s", scheduler)
    except subprocesses.CommandError as error:
        if error.code == 127:
            raise UsageError("mode ipvs needs the program ipvsadm") from error
        if "scheduler" in error.stderr.lower():
            raise UsageError(f"this kernel has no module ip_vs_{scheduler} for ipvs.scheduler") from error
        if "exists" not in error.stderr:
            stderr = " ".join(error.stderr.split())
            raise UsageError(f"mode ipvs needs a kernel with the module ip_vs: {stderr}") from error
    await subprocesses.run("ipvsadm", "-D", *_PROBE_SERVER)
