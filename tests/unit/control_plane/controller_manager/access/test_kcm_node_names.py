"""A kubelet gets a certificate for its own machine, whatever it writes into its Node."""

import json
from typing import Any

from control_plane.controller_manager.access import serving_certificate_sans


def node(name: str, *addresses: str) -> dict[str, Any]:
    return {"metadata": {"name": name}, "status": {"addresses": [{"address": item} for item in addresses]}}


NODES = [node("w1", "192.0.2.21", "kubernetes.default.svc", "192.0.2.11"), node("cp1", "192.0.2.11")]
RECORD = serving_certificate_sans.read(
    {
        "data": {
            "machines": json.dumps({"w1": ["192.0.2.21"], "cp1": ["192.0.2.11"]}),
            "api": json.dumps(["10.96.0.1", "192.0.2.9", "api.example.org"]),
        }
    }
)


def test_kubelet_serving_certificate_permits_only_inventory_sans_of_its_machine() -> None:
    assert serving_certificate_sans.permitted_sans(NODES[0], NODES, RECORD) == {"w1", "192.0.2.21"}


def test_mapped_address_in_an_earlier_record_does_not_permit_the_ipv4_address() -> None:
    record = serving_certificate_sans.MachineRecord({"w1": ["192.0.2.21", "::ffff:a60:1"]}, ["10.96.0.1"])
    assert serving_certificate_sans.permitted_sans(NODES[0], NODES, record) == {"w1", "192.0.2.21"}


def test_node_missing_from_inventory_cannot_claim_apiserver_or_other_node_sans() -> None:
    unrecorded = node(
        "new", "192.0.2.30", "10.96.0.1", "192.0.2.9", "192.0.2.21", "cp1", "kubernetes", "api.example.org"
    )
    assert serving_certificate_sans.permitted_sans(unrecorded, [*NODES, unrecorded], RECORD) == {
        "new",
        "192.0.2.30",
    }


def test_apiserver_and_other_node_sans_are_protected_without_machine_list() -> None:
    assert serving_certificate_sans.permitted_sans(NODES[0], NODES, serving_certificate_sans.read(None)) == {
        "w1",
        "192.0.2.21",
    }


def test_node_bound_bootstrap_token_admits_only_its_listed_nodes() -> None:
    record = serving_certificate_sans.read({"data": {"joining": json.dumps({"abcdef": ["w2"]})}})
    assert serving_certificate_sans.can_token_join_node("system:bootstrap:abcdef", "w2", record)
    assert not serving_certificate_sans.can_token_join_node("system:bootstrap:abcdef", "w1", record)
    assert serving_certificate_sans.can_token_join_node("system:bootstrap:uvwxyz", "w1", record)
    assert serving_certificate_sans.can_token_join_node("system:node:w1", "w1", record)
    assert serving_certificate_sans.can_token_join_node(
        "system:bootstrap:abcdef", "w1", serving_certificate_sans.read(None)
    )
