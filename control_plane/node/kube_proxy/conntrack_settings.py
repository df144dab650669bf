"""Applies the configured connection tracking limits and timeouts.

Source: pkg/proxy/conntrack/sysctls.go.
"""

import logging
import os
from pathlib import Path

from control_plane.lib.duration import parse_duration
from control_plane.node.kube_proxy.config import ConntrackConfiguration

log = logging.getLogger(__name__)

_SYSCTL = Path("/proc/sys/net/netfilter")
#: The defaults. On a small machine, the kernel tracks too few connections for a node. It also expires
#: half-closed connections while applications still use them.
_PER_CORE, _MIN_ENTRIES, _MAX_ENTRIES = 32 * 1024, 128 * 1024, 1024 * 1024
_CLOSE_WAIT, _ESTABLISHED = "1h", "24h"
_HASH_SIZE = Path("/sys/module/nf_conntrack/parameters/hashsize")


def desired_sysctls(config: ConntrackConfiguration, cores: int) -> dict[str, int]:
    """Returns the sysctls to set, by name."""
    sysctls: dict[str, int] = {}
    per_core = _PER_CORE if config.max_per_core is None else config.max_per_core
    if per_core:
        scaled_entries, minimum = per_core * cores, _MIN_ENTRIES if config.min is None else config.min
        sysctls["nf_conntrack_max"] = (
            _MAX_ENTRIES if scaled_entries > _MAX_ENTRIES else max(scaled_entries, minimum)
        )
    established_timeout, close_wait = config.tcp_established_timeout, config.tcp_close_wait_timeout
    for name, text in (
        (
            "nf_conntrack_tcp_timeout_established",
            _ESTABLISHED if established_timeout is None else established_timeout,
        ),
        ("nf_conntrack_tcp_timeout_close_wait", _CLOSE_WAIT if close_wait is None else close_wait),
        ("nf_conntrack_udp_timeout", config.udp_timeout),
        ("nf_conntrack_udp_timeout_stream", config.udp_stream_timeout),
    ):
        if text and parse_duration(text) > 0:
            sysctls[name] = int(parse_duration(text))
    if config.tcp_be_liberal:
        sysctls["nf_conntrack_tcp_be_liberal"] = 1
    return sysctls


def apply(config: ConntrackConfiguration, folder: Path = _SYSCTL) -> None:
    """Sets the sysctls and the hash table's size. Sizes and a defaulted CLOSE_WAIT timeout are never lowered.

    Failures, as inside a container, are only logged.
    """
    increase_only_keys = {"nf_conntrack_max", _HASH_SIZE.name}
    if config.tcp_close_wait_timeout is None:
        increase_only_keys.add("nf_conntrack_tcp_timeout_close_wait")
    sysctls = desired_sysctls(config, os.cpu_count() or 1)
    values = {folder / name: value for name, value in sysctls.items()}
    if folder == _SYSCTL and "nf_conntrack_max" in sysctls:
        values[_HASH_SIZE] = sysctls["nf_conntrack_max"] // 4
    for path, value in values.items():
        try:
            if path.name in increase_only_keys and int(path.read_text()) >= value:
                continue
            path.write_text(str(value))
        except (OSError, ValueError) as error:
            log.warning("%s could not be set to %d: %s", path, value, error)
