"""The installer's programs on a machine work beside the sets of a newer nft, in a network namespace."""

import contextlib
import runpy
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from ansible_collections.kubeforge.machine.plugins.remote import network_plugin, reset

from tests.component import newer_nft
from tests.component.netns import Namespace, Namespaces


@pytest.fixture
def node() -> Iterator[Namespace]:
    with contextlib.closing(Namespaces()) as spaces:
        space = spaces.add("node")
        newer_nft.add_set(space)
        yield space


@pytest.fixture
def firewall() -> dict[str, Any]:
    return runpy.run_path(str(Path(__file__).parents[3] / "roles/base/files/firewall.py"))


def test_guard_of_a_plugin_change_is_added_and_removed(node: Namespace) -> None:
    node.call(network_plugin.isolate_new_pods)
    assert newer_nft.table_names(node) == {"ip other", network_plugin.GUARD_TABLE}
    node.call(lambda: network_plugin.allow_pod_traffic({}))
    assert newer_nft.table_names(node) == {"ip other"}


def test_table_that_a_plugin_wrote_with_a_newer_nft_is_removed(node: Namespace) -> None:
    for table in ("ip absent", "ip other"):
        node.call(lambda table=table: reset.delete_table(table))
    assert newer_nft.table_names(node) == set()


def test_firewall_adds_and_removes_its_own_table(node: Namespace, firewall: dict[str, Any]) -> None:
    nothing, update = firewall["NOTHING"], firewall["block_metadata_service"]
    node.call(lambda: update(nothing._replace(block_metadata=["10.244.1.0/24"])))
    assert node.call(firewall["_is_metadata_blocked"])
    node.call(lambda: update(nothing))
    assert newer_nft.table_names(node) == {"ip other"}


def test_firewall_assumes_source_limits_in_a_table_that_nft_crashes_on(
    node: Namespace, firewall: dict[str, Any]
) -> None:
    """Otherwise it would open the public ports to everyone."""
    assert not node.call(lambda: firewall["_has_source_sets"]("ip6tables"))
    table = "table ip filter { chain INPUT { ip saddr { 192.0.2.1, 192.0.2.9 } accept; }; }"
    node.call(lambda: firewall["_change_nftables"](table))
    newer_nft.add_set(node, "ip filter")
    assert node.call(lambda: firewall["_has_source_sets"]("iptables"))
