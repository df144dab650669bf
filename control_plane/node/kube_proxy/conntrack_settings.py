"""Applies the configured connection tracking limits and timeouts.

Source: cmd/kube-proxy/app/conntrack.go.
"""

from __future__ import annotations

import logging
import os
from pathlib import Path

from control_plane.lib.duration import parse_duration
from control_plane.node.kube_proxy.config import ConntrackConfiguration

log = logging.getLogger(__name__)

_SYSCTL = Path("/proc/sys/net/netfilter")
#: The defaults. On a small machine, the kernel tracks too few connections for a node. It also expires
#: half-closed connections while applications still use them.
_PER_CORE, _LEAST = 32 * 1024, 128 * 1024
_CLOSE_WAIT = "1h"


def desired_sysctls(config: ConntrackConfiguration, cores: int) -> dict[str, int]:
    """Returns the sysctls to set, by name."""
    found: dict[str, int] = {}
    per_core = _PER_CORE if config.max_per_core is None else config.max_per_core
    if per_core:
        found["nf_conntrack_max"] = max(per_core * cores, _LEAST if config.min is None else config.min)
    close_wait = config.tcp_close_wait_timeout
    for name, text in (
        ("nf_conntrack_tcp_timeout_established", config.tcp_established_timeout),
        ("nf_conntrack_tcp_timeout_close_wait", _CLOSE_WAIT if close_wait is None else close_wait),
        ("nf_conntrack_udp_timeout", config.udp_timeout),
        ("nf_conntrack_udp_timeout_stream", config.udp_stream_timeout),
    ):
        if text and parse_duration(text) > 0:
            found[name] = int(parse_duration(text))
    if config.tcp_be_liberal:
        found["nf_conntrack_tcp_be_liberal"] = 1
    return found


def apply(config: ConntrackConfiguration, folder: Path = _SYSCTL) -> None:
    """Sets the sysctls. The table size and a defaulted timeout are never lowered.

    Failures, as inside a container, are only logged.
    """
    raised = {"nf_conntrack_max"}
    if config.tcp_close_wait_timeout is None:
        raised.add("nf_conntrack_tcp_timeout_close_wait")
    for name, value in desired_sysctls(config, os.cpu_count() or 1).items():
        path = folder / name
        try:
            if name in raised and int(path.read_text()) >= value:
                continue
            path.write_text(str(value))
        except (OSError, ValueError) as error:
            log.warning("%s could not be set to %d: %s", path, value, error)
