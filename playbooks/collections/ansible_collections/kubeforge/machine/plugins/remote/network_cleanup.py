"""Removes the firewall chains, IP sets and routes that a pod network leaves in the kernel."""

from __future__ import annotations

import ipaddress
import json
import re
import shutil
import subprocess
from collections.abc import Sequence

_IPTABLES = [f"{family}-{backend}" for family in ("iptables", "ip6tables") for backend in ("legacy", "nft")]
_JUMP = re.compile(r" -[jg] (\S+)")
_CALICO_COMMENT = re.compile(r' --comment "?cali:')


def _output(*arguments: str, text: str = "") -> str:
    if not shutil.which(arguments[0]):
        return ""
    return subprocess.run(arguments, input=text, capture_output=True, text=True, check=False).stdout


def removal_script(saved: str, prefixes: tuple[str, ...]) -> str:
    """Return the input of `iptables-restore --noflush` that deletes these chains and the rules for them."""
    script, chains, rules, table = [], list[str](), list[str](), ""
    for line in saved.splitlines():
        if line.startswith("*"):
            chains, rules, table = [], [], line
        elif line.startswith(":") and line[1:].startswith(prefixes):
            chains.append(line[1:].split()[0])
        elif line.startswith("-A ") and not line[3:].startswith(prefixes):
            # Calico also adds rules that jump nowhere.
            is_calico = "cali-" in prefixes and _CALICO_COMMENT.search(line)
            if is_calico or any(target.startswith(prefixes) for target in _JUMP.findall(line)):
                rules.append(f"-D {line[3:]}")
        elif line == "COMMIT" and (chains or rules):
            script += [table, *rules, *(f"-{verb} {chain}" for verb in "FX" for chain in chains), line]
    return "".join(f"{line}\n" for line in script)


def remove_chains(prefixes: Sequence[str]) -> None:
    """Delete the iptables chains and IP sets whose names start with one of the prefixes."""
    if not prefixes:
        return
    for program in _IPTABLES:
        if script := removal_script(_output(f"{program}-save"), tuple(prefixes)):
            _output(f"{program}-restore", "--noflush", text=script)
    for name in _output("ipset", "list", "-name").split():
        if name.startswith(tuple(prefixes)):
            _output("ipset", "destroy", name)


def _is_within(text: str, cidr: str) -> bool:
    inner, outer = ipaddress.ip_network(text, strict=False), ipaddress.ip_network(cidr)
    return inner.prefixlen > outer.prefixlen and inner.network_address in outer


def remove_pod_routes(cidrs: Sequence[str]) -> None:
    """Delete the routes to parts of the pod network, and the address of Calico's IP-in-IP device."""
    for cidr in cidrs:
        family = "-6" if ":" in cidr else "-4"
        for route in json.loads(_output("ip", "-json", family, "route", "show", "root", cidr) or "[]"):
            # The kernel's own routes go with their interfaces, which may be somebody else's.
            if route.get("protocol") != "kernel" and _is_within(route["dst"], cidr):
                _output("ip", family, "route", "delete", *route.get("type", "").split(), route["dst"])
        _output("ip", family, "address", "flush", "dev", "tunl0", "to", cidr)
