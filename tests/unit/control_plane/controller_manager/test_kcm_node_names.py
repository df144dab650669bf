"""A kubelet gets a certificate for its own machine, whatever it writes into its Node."""

from __future__ import annotations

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


def test_a_recorded_machine_has_its_own_name_and_addresses_alone() -> None:
    assert serving_certificate_sans.permitted(NODES[0], NODES, RECORD) == {"w1", "192.0.2.21"}


def test_an_unrecorded_node_gets_nothing_of_the_apis_or_of_others() -> None:
    stranger = node(
        "new", "192.0.2.30", "10.96.0.1", "192.0.2.9", "192.0.2.21", "cp1", "kubernetes", "api.example.org"
    )
    assert serving_certificate_sans.permitted(stranger, [*NODES, stranger], RECORD) == {"new", "192.0.2.30"}


def test_without_a_record_the_api_and_other_nodes_are_still_theirs() -> None:
    assert serving_certificate_sans.permitted(NODES[0], NODES, serving_certificate_sans.read(None)) == {
        "w1",
        "192.0.2.21",
    }


def test_a_recorded_token_is_for_the_nodes_that_are_awaited_and_others_for_any() -> None:
    record = serving_certificate_sans.read({"data": {"joining": json.dumps({"abcdef": ["w2"]})}})
    assert serving_certificate_sans.may_join("system:bootstrap:abcdef", "w2", record)
    assert not serving_certificate_sans.may_join("system:bootstrap:abcdef", "w1", record)
    assert serving_certificate_sans.may_join("system:bootstrap:uvwxyz", "w1", record)
    assert serving_certificate_sans.may_join("system:node:w1", "w1", record)
    assert serving_certificate_sans.may_join(
        "system:bootstrap:abcdef", "w1", serving_certificate_sans.read(None)
    )
