"""Decides whether the VXLAN device leaves checksums to the network card, and applies that.

VMware's vmxnet3 corrupts the checksums of tunneled packets in some configurations, so that only ICMP passes.
Computing them in the kernel costs throughput, so other cards keep the offload.

Source: linux/ethtool.h; Calico's feature `ChecksumOffloadBroken` for the technique.
"""

import ctypes
import fcntl
import socket
import struct
from pathlib import Path

MODES = ("auto", "true", "false")
_BROKEN_DRIVERS = ("vmxnet3",)
_SIOCETHTOOL = 0x8946
_ETHTOOL_GTXCSUM, _ETHTOOL_STXCSUM = 0x16, 0x17


def is_wanted(mode: str, interfaces: Path = Path("/sys/class/net")) -> bool:
    """Returns whether to offload. Every card counts, because a bond or VLAN can send through any of them."""
    if mode != "auto":
        return mode == "true"
    return not any(path.resolve().name in _BROKEN_DRIVERS for path in interfaces.glob("*/device/driver"))


def is_enabled(device: str) -> bool:
    """Raises: ``OSError``."""
    return bool(_ethtool(device, _ETHTOOL_GTXCSUM, 0))


def ensure(device: str, *, enabled: bool) -> None:
    """Does what ``ethtool -K DEVICE tx on`` or ``off`` does. Raises: ``OSError``."""
    if is_enabled(device) != enabled:
        _ethtool(device, _ETHTOOL_STXCSUM, int(enabled))


def _ethtool(device: str, command: int, value: int) -> int:
    ethtool_value = (ctypes.c_uint32 * 2)(command, value)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as handle:
        request = struct.pack("16sP16x", device.encode(), ctypes.addressof(ethtool_value))
        fcntl.ioctl(handle, _SIOCETHTOOL, request)
    return int(ethtool_value[1])
