"""The Event for a LoadBalancer Service that nothing serves, with a real API server."""

from pathlib import Path

import pytest

from tests.component.controller_manager.manager import Manager
from tests.support.waiting import eventually

NAMESPACE = "/api/v1/namespaces/default"


@pytest.mark.tier2
def test_only_services_that_no_controller_has_picked_up_get_an_event(launch, tmp_path: Path) -> None:
    server = launch()
    manager, spec = Manager(server, tmp_path), {"type": "LoadBalancer", "ports": [{"port": 80}]}
    for metadata, more in (
        ({"name": "a-cloud", "finalizers": ["example.com/load-balancer"]}, {}),
        ({"name": "b-internal"}, {"type": "NodePort"}),
        ({"name": "class"}, {"loadBalancerClass": "example.com/other"}),
        ({"name": "plain"}, {}),
    ):
        service = {"metadata": metadata, "spec": spec | more}
        assert server.admin.post(f"{NAMESPACE}/services", service).status == 201

    def messages() -> dict[str, str]:
        events = server.admin.get(f"{NAMESPACE}/events").json["items"]
        return {event["involvedObject"]["name"]: event["message"] for event in events}

    manager.start("--controllers=pending-load-balancer-controller")
    try:
        eventually(lambda: len(messages()) >= 2, "the Events", 120)
    finally:
        manager.stop()
    assert messages().keys() == {"class", "plain"}
    assert "node_addresses" in messages()["plain"] and "example.com/other" in messages()["class"]
