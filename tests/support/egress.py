"""Keeps test clusters from reaching anything outside this computer.

Routing rules reject what a cluster's bridge would forward, so a pull from a public registry fails at once.
The rules name only the bridge: they can be added before it exists, and they work for any release of
KubeForge. A test that installs packages may also reach the package mirror and the name servers.

    python -m tests.support.egress restrict|release INVENTORY
"""

import ipaddress
import socket
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import yaml

from kubeforge.providers.local import host, image, network, provider
from kubeforge.software import apt_sources

_ALLOW, _REJECT = "30000", "30001"
"""Rule priorities: after the local table, before the main one."""


def restrict_egress(
    cluster: str, subnet: str, *, mirror_for: str = "", bridge: str = "", hosts: Sequence[str] = ()
) -> None:
    """Replaces the cluster's rules. ``mirror_for`` is the release whose package mirror stays reachable.

    ``bridge`` defaults to that of the local provider. ``hosts`` stay reachable too.
    """
    bridge = bridge or _bridge(cluster)
    host.prepare(lambda machine, step: None, mirror_for or "bookworm")
    remove_egress_rules(cluster, bridge)
    allowed = [[cidr] for cidr in subnet.split(",")]
    if mirror_for:
        allowed += [[address] for address in _addresses([*mirror_hosts(mirror_for), *hosts])]
        allowed += [[address, "dport", "53"] for address in _name_servers()]
    for target in allowed:
        family = "-6" if ":" in target[0] else "-4"
        _run_ip_rule(family, "add", _ALLOW, bridge, "to", *target, "lookup", "main").check_returncode()
    _run_ip_rule("-4", "add", _REJECT, bridge, "prohibit").check_returncode()
    if Path("/proc/sys/net/ipv6").exists():
        _run_ip_rule("-6", "add", _REJECT, bridge, "prohibit").check_returncode()


def restrict_inventory(settings: Mapping[str, Any], *, mirror: bool = False) -> None:
    """Restricts the local cluster with these ``kubeforge`` settings."""
    local, pods = settings["local"], settings.get("network", {})
    name = local.get("release", "bookworm")
    # What the full machine image lacks is installed by the roles.
    installs = (
        local.get("image") == "bare"
        or name == "jammy"
        or "bgp" in pods
        or "encryption" in pods
        or settings.get("proxy_mode") == "ipvs"
    )
    restrict_egress(settings["name"], local["network"], mirror_for=name if mirror or installs else "")


def remove_egress_rules(cluster: str, bridge: str = "") -> None:
    """Removes the cluster's rules, if there are any."""
    for family in ("-4", "-6"):
        for priority in (_ALLOW, _REJECT):
            while _run_ip_rule(family, "delete", priority, bridge or _bridge(cluster)).returncode == 0:
                pass


def _bridge(cluster: str) -> str:
    return network.Network(cluster=cluster, subnet="").bridge_name


def _run_ip_rule(
    family: str, action: str, priority: str, bridge: str, *rest: str
) -> subprocess.CompletedProcess:
    command = ["ip", family, "rule", action, "priority", priority, "iif", bridge, *rest]
    return subprocess.run(command, capture_output=True, check=False)


def mirror_hosts(release_name: str) -> list[str]:
    urls = (
        [proxy]
        if (proxy := image.apt_proxy())
        else [source.uri for source in apt_sources.release_sources(release_name)]
    )
    return sorted({name for url in urls if (name := urlsplit(url).hostname)})


def _addresses(hosts: Sequence[str]) -> set[str]:
    return {str(info[4][0]) for name in hosts for info in socket.getaddrinfo(name, None, socket.AF_INET)}


def _name_servers() -> Iterator[str]:
    for words in map(str.split, provider.read_host_resolv_conf().decode().splitlines()):
        if words[:1] == ["nameserver"] and not ipaddress.ip_address(words[1]).is_link_local:
            yield words[1]


def main(action: str, inventory: str) -> None:
    settings = yaml.safe_load(Path(inventory).read_text())["all"]["vars"]["kubeforge"]
    if action == "restrict":
        restrict_inventory(settings)
    else:
        remove_egress_rules(settings["name"])


if __name__ == "__main__":
    if len(sys.argv) != 3 or sys.argv[1] not in ("restrict", "release"):
        sys.exit(__doc__)
    main(*sys.argv[1:])
