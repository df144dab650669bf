"""The removal of a pod network's rules, IP sets and routes from a real kernel, in a network namespace."""

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from ansible_collections.kubeforge.machine.plugins.remote import network_cleanup
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

from kubeforge.inventory.features import table
from tests.component.netns import Namespace, Namespaces

pytestmark = pytest.mark.skipif(os.geteuid() != 0 or not shutil.which("ipset"), reason="needs root and ipset")
PREFIXES = [
    prefix for item in table.FEATURES if item.name in ("calico", "flannel") for prefix in item.cleanup.chains
]
OWN_RULES = """*filter
:calico-dhcp-in - [0:0]
-A INPUT -p tcp --dport 22 -m set --match-set allowed{family} src -j ACCEPT
-A INPUT -m comment --comment "replaces -j cali-INPUT here" -j calico-dhcp-in
COMMIT
*nat
-A POSTROUTING -o eth0 -j MASQUERADE
COMMIT
"""
PLUGIN_RULES = """*filter
:cali-INPUT - [0:0]
:cali-pri-_a1 - [0:0]
:FLANNEL-FWD - [0:0]
-A INPUT -m comment --comment "cali:aaaa" -j cali-INPUT
-A FORWARD -m comment --comment "cali:bbbb" -m comment --comment "Two words." -m mark --mark 0x1/0x1 -j ACCEPT
-A FORWARD -m comment --comment "flanneld forward" -j FLANNEL-FWD
-A cali-INPUT -m set --match-set cali{family}0all-hosts-net src -g cali-pri-_a1
-A cali-pri-_a1 -j DROP
COMMIT
*nat
:cali-POSTROUTING - [0:0]
-A POSTROUTING -m comment --comment "cali:cccc" -j cali-POSTROUTING
-A cali-POSTROUTING -m set --match-set cali{family}0all-hosts-net src -j MASQUERADE
COMMIT
"""


@pytest.fixture
def node() -> Iterator[Namespace]:
    namespaces = Namespaces()
    try:
        yield namespaces.add("node")
    finally:
        namespaces.close()


def _use_only(programs: list[str], directory: Path, patch: pytest.MonkeyPatch) -> None:
    for program in programs:
        (directory / program).symlink_to(str(shutil.which(program)))
    patch.setenv("PATH", str(directory))


@pytest.mark.parametrize("backend", ["legacy", "nft"])
@pytest.mark.parametrize("family", [4, 6])
def test_only_the_plugins_rules_and_sets_are_removed(
    node: Namespace, backend: str, family: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program, set_family = (
        (f"iptables-{backend}", "inet") if family == 4 else (f"ip6tables-{backend}", "inet6")
    )

    def state() -> list[str]:
        lines = node.exec(f"{program}-save").splitlines()
        return [line for line in lines if line[0] != "#"] + node.exec("ipset", "list", "-name").split()

    node.exec("ipset", "create", f"allowed{family}", "hash:net", "family", set_family)
    node.exec(f"{program}-restore", stdin=OWN_RULES.format(family=family))
    before = state()
    for name in (f"cali{family}0all-hosts-net", f"cali{family}t0"):
        node.exec("ipset", "create", name, "hash:net", "family", set_family)
    node.exec(f"{program}-restore", "--noflush", stdin=PLUGIN_RULES.format(family=family))
    with monkeypatch.context() as patch:
        # Calico's image brings its own ipset, so a machine need not have one.
        _use_only([f"{program}-save", f"{program}-restore"], tmp_path, patch)
        for _ in range(2):
            node.call(lambda: network_cleanup.remove_chains(PREFIXES))
    assert state() == before


def test_set_that_the_administrators_rule_uses_stays(node: Namespace) -> None:
    node.exec("ipset", "create", "cali40this-host", "hash:ip")
    node.exec("iptables-nft", "-A", "INPUT", "-m", "set", "--match-set", "cali40this-host", "src")
    node.call(lambda: network_cleanup.remove_chains(PREFIXES))
    assert node.exec("ipset", "list", "-name").split() == ["cali40this-host"]


def test_rules_that_cannot_be_removed_are_reported(
    node: Namespace, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node.exec("iptables-nft", "-N", "cali-INPUT")
    (tmp_path / "iptables-nft-restore").write_text("#!/bin/sh\necho line 2 failed >&2; exit 1\n")
    (tmp_path / "iptables-nft-restore").chmod(0o755)
    with monkeypatch.context() as patch, pytest.raises(Failure, match="line 2 failed"):
        _use_only(["iptables-nft-save"], tmp_path, patch)
        node.call(lambda: network_cleanup.remove_chains(PREFIXES))


def test_only_the_routes_to_pods_are_removed(node: Namespace) -> None:
    node.ip(
        "link add eth0 type veth peer name peer",
        "link set peer up",
        "link set eth0 up",
        "addr add 198.51.100.1/24 dev eth0",
        "addr add 10.244.9.1/24 dev eth0",
        "addr add fd00:9::1/64 dev eth0 nodad",
        "route add default via 198.51.100.2",
        "route add 10.244.0.0/16 via 198.51.100.2",
        "route add 10.0.0.0/8 via 198.51.100.2",
    )

    def routes() -> list[str]:
        lines = (node.exec("ip", "-4", "route") + node.exec("ip", "-6", "route")).splitlines()
        return [line.replace("linkdown", "").strip() for line in lines if not line.startswith("fe80")]

    before = routes()
    node.ip(
        "route add blackhole 10.244.1.0/26 proto bird",
        "route add 10.244.1.5 dev eth0 proto 80 metric 1024",
        "route add 10.244.2.0/26 via 198.51.100.3 dev eth0 proto bird onlink",
        "route add 10.244.3.0/26 nexthop via 198.51.100.3 nexthop via 198.51.100.4",
        "route add 10.244.9.0/24 via 198.51.100.3 metric 50",
        "route add blackhole fd00:1:0:1::/122 proto bird",
        "route add fd00:1:0:2::/122 via fd00:9::3",
    )
    node.call(lambda: network_cleanup.remove_pod_routes(["10.244.0.0/16", "fd00:1::/56"]))
    assert routes() == before


def test_tunnel_device_is_named_only_if_it_exists(node: Namespace, monkeypatch: pytest.MonkeyPatch) -> None:
    """A kernel with modules would create it."""
    words, output = [], network_cleanup._output
    monkeypatch.setattr(network_cleanup, "_output", lambda *call: words.extend(call) or output(*call))
    has_device = "tunl0" in node.exec("ip", "link")  # Every namespace has one once the module is loaded.
    node.call(lambda: network_cleanup.remove_pod_routes(["10.244.0.0/16"]))
    assert ("tunl0" in words) == has_device
    if not has_device:
        node.exec("ip", "link", "add", "tunl0", "type", "bridge")
    for address in ("10.244.1.1/32", "192.0.2.1/32"):
        node.exec("ip", "address", "add", address, "dev", "tunl0")
    node.call(lambda: network_cleanup.remove_pod_routes(["10.244.0.0/16"]))
    assert node.exec("ip", "-brief", "address", "show", "tunl0").split()[2:] == ["192.0.2.1/32"]
