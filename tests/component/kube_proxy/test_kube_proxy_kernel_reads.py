"""How much of the kernel's state kube-proxy reads: other programs' tables, and the conntrack table."""

import asyncio
import re
from collections.abc import Iterator
from typing import Any

import pytest

from control_plane.component_base import subprocesses
from control_plane.node.kube_proxy import stale_udp_flows
from control_plane.node.kube_proxy.config import FLAG_SET, build_settings
from control_plane.node.kube_proxy.mode import Node
from control_plane.node.kube_proxy.nftables.writer import NftablesRules
from tests.component.netns import Namespace, Namespaces


@pytest.fixture
def node() -> Iterator[Namespace]:
    spaces = Namespaces()
    try:
        yield spaces.add("node")
    finally:
        spaces.close()


@pytest.fixture
def outputs(monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """The output of each command that was run."""
    recorded: list[bytes] = []
    run = subprocesses.run

    async def run_and_record(*command: str, **options: Any) -> bytes:
        recorded.append(await run(*command, **options))
        return recorded[-1]

    monkeypatch.setattr(subprocesses, "run", run_and_record)
    return recorded


def test_nftables_mode_does_not_list_other_tables(node: Namespace, outputs: list[bytes]) -> None:
    """An older nft crashes on sets that a newer one has created, for example in a CNI plugin's container."""
    node.exec("nft", "add table ip other; add set ip other foreign { type ipv4_addr; }")
    for _ in ("first start", "restart"):
        rules = NftablesRules(build_settings(FLAG_SET.parse(["--kubeconfig=/k"])), "ip", print)
        node.call(lambda rules=rules: asyncio.run(rules.write({}, (), Node())))
    assert b"service-ips" in b"".join(outputs)
    assert b"foreign" not in b"".join(outputs)


@pytest.mark.parametrize(("family", "prefix"), [("ip", "10.0.0."), ("ip6", "fd00::")])
def test_stale_udp_flows_are_deleted_with_one_conntrack_dump(
    node: Namespace, outputs: list[bytes], family: str, prefix: str
) -> None:
    client, service, serving = (f"{prefix}{number}" for number in (1, 2, 3))
    for number, zone in ((3, 0), (4, 0), (5, 0), (6, 7)):
        node.exec(
            *("conntrack", "-I", "-p", "udp", "--timeout", "600", "--zone", str(zone)),
            *("--src", client, "--sport", str(number), "--dst", service, "--dport", "53"),
            *("--reply-src", f"{prefix}{number}", "--reply-port-src", "5353"),
            *("--reply-dst", client, "--reply-port-dst", str(number)),
        )
    desired = {(service, 53): frozenset({(serving, 5353)})}
    assert node.call(lambda: asyncio.run(stale_udp_flows.delete_stale_flows(family, desired)))
    listing = node.exec("conntrack", "-L", "-f", "ipv6" if family == "ip6" else "ipv4")
    assert re.findall(r"src=(\S+) dst=\S+ sport=5353", listing) == [serving]
    assert len(outputs) == 1
