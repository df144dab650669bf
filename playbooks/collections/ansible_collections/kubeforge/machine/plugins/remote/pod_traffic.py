"""Tests the pod network without creating pods, from this node's address in it to those of other nodes.

A node counts as reached if it answers a ping or a connection to its kubelet's port, because a firewall may
drop either. No NetworkPolicy applies to these addresses.
"""

from __future__ import annotations

import json
import os
import re
import socket
import struct
import subprocess
import time
from concurrent import futures
from contextlib import suppress
from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote import feature_checks, service_checks

INTERFACES = ("kubeforge.1", "cni0")
"""The tunnel always has an address, and the bridge once the node has run a pod."""
KUBELET_PORT = 10250
_ATTEMPT_SECONDS = 0.5


def _output(*argv: str) -> str:
    """Return "" if the command fails, as an old nft does next to a newer one's sets."""
    with suppress(OSError, subprocess.SubprocessError):
        return subprocess.run(argv, capture_output=True, errors="replace", check=True, timeout=30).stdout
    return ""


def own_interface(node_address: str) -> dict[str, Any]:
    """Return this node's address in the pod network, in the family of its own, with the MTU."""
    links = json.loads(_output("ip", "-json", "-6" if ":" in node_address else "-4", "address") or "[]")
    for name in INTERFACES:
        for link in (link for link in links if link.get("ifname") == name):
            for entry in link.get("addr_info", ()):
                if entry.get("scope") == "global" and not entry.get("tentative"):
                    return {"pod_address": entry["local"], "pod_mtu": link["mtu"]}
    return {}


def check_forwarding(machine: feature_checks.Machine, params: dict[str, Any]) -> None:
    """Find a chain that forwards no new connection. Packets for the node itself do not pass it."""
    feature_checks.installed_command("kube-network")
    families, table = ("inet", "ip6" if ":" in machine.address else "ip"), ""
    pattern = r"^table (.+) {$|^\tchain (\S+) {\n(?:\t\tcomment .*\n)?.* hook forward .* policy drop;"
    for new_table, chain in re.findall(pattern, _output("nft", "list", "chains"), re.MULTILINE):
        table = new_table or table
        # The unit kubeforge-firewall maintains iptables' tables.
        if not chain or table.split()[0] not in families or table in ("ip filter", "ip6 filter"):
            continue
        lines = _output("nft", "list", "chain", *table.split(), chain).splitlines()
        passing = (line for line in lines if re.search(r"\b(accept|jump|goto|vmap|queue)\b", line))
        if lines and all("established" in line and "new" not in line for line in passing):
            rule = f"nft insert rule {table} {chain} {families[1]}"
            cidr = params.get("pod_cidr", "POD_CIDR")
            raise service_checks.Problem(
                f"the nftables chain {table} {chain} drops what is forwarded to and from pods; "
                "accept the cluster's machines as sources in it, and allow the rest with: "
                f"{rule} saddr {cidr} accept; {rule} daddr {cidr} ct status dnat accept; "
                f"{rule} daddr {cidr} ct state established,related accept"
            )


def _checksum(data: bytes) -> int:
    total: int = sum(struct.unpack(f"!{len(data) // 2}H", data))
    return -total % 0xFFFF


def _answers_ping(source: str, target: str, size: int = 64) -> bool:
    """Send one echo request in an IP packet of `size` bytes."""
    is_ipv6 = ":" in target
    family, protocol = (
        (socket.AF_INET6, socket.IPPROTO_ICMPV6) if is_ipv6 else (socket.AF_INET, socket.IPPROTO_ICMP)
    )
    body = os.urandom((size - (44 if is_ipv6 else 24)) // 2 * 2)
    # The kernel computes the checksum of ICMPv6.
    header = b"\x80\0\0\0" if is_ipv6 else struct.pack("!BBH", 8, 0, _checksum(b"\x08\0" + body))
    deadline = time.monotonic() + _ATTEMPT_SECONDS
    with suppress(OSError), socket.socket(family, socket.SOCK_RAW, protocol) as raw:
        if source:
            raw.bind((source, 0))
        raw.sendto(header + body, (target, 0))
        while (remaining := deadline - time.monotonic()) > 0:
            raw.settimeout(remaining)
            # An ICMP error ends with the request too, but with the request's type.
            reply = raw.recv(65536)[-len(header + body) :]
            if reply[4:] == body and reply[0] == (129 if is_ipv6 else 0):
                return True
    return False


def _answers(source: str, target: str, timeout: float) -> bool:
    if _answers_ping(source, target):
        return True
    try:
        socket.create_connection((target, KUBELET_PORT), timeout, (source, 0) if source else None).close()
    except OSError as error:
        return isinstance(error, ConnectionRefusedError)
    return True


def _failure(source: str, peer: dict[str, Any], timeout: float) -> str:
    """Return what does not arrive: nothing at the `node`, packets between `pods`, or those of full `size`."""
    target, deadline = peer["pod_address"], time.monotonic() + timeout
    while not _answers(source, target, timeout / 2):
        if time.monotonic() > deadline:
            return "pods" if _answers("", peer["address"], timeout / 2) else "node"
        time.sleep(_ATTEMPT_SECONDS)
    # The first large packets may be lost while the kernel learns the path's MTU.
    for _ in range(int(timeout / _ATTEMPT_SECONDS)):
        if _answers_ping(source, target, peer["mtu"]) or not _answers_ping(source, target):
            return ""
    return "size"


def run(params: dict[str, Any], check: bool) -> dict[str, Any]:
    """Return the failure of each of the `peers` that this node does not reach from its `source` address."""
    peers = params["peers"]
    with futures.ThreadPoolExecutor(len(peers)) as pool:
        failures = pool.map(lambda peer: _failure(params["source"], peer, params["timeout"]), peers.values())
    return {"failures": {name: failure for name, failure in zip(peers, failures, strict=True) if failure}}
