"""The statuses of Gateways and routes, and the Services that give them addresses."""

from datetime import UTC, datetime

import pytest

from control_plane.api.meta import Object, is_equivalent
from control_plane.controller_manager.service import gateway_objects
from control_plane.lib.gateway import gateway_api
from tests.support.gateways import cluster, gateway, listener, route, rule

NOW, LATER = (datetime(2026, 1, day, tzinfo=UTC) for day in (1, 2))
ADDRESS = {"type": "IPAddress", "value": "192.0.2.1"}
GOOD = {"Accepted", "Programmed", "ResolvedRefs"}


def plan_gateways(*objects: Object) -> gateway_api.Outcome:
    return gateway_api.build_plan(cluster(*objects, services={"a": []}, port_of=lambda key, port: 31000))


def condition_reasons(conditions: list[Object]) -> dict[str, str]:
    return {condition["type"]: condition["reason"] for condition in conditions}


def test_gateway_status_is_stable_when_nothing_changes() -> None:
    (verdict,) = plan_gateways(gateway(listener()), route("r", rule("a"))).gateways
    first = gateway_objects.gateway_status(verdict, [ADDRESS], NOW)
    assert first["addresses"] == [ADDRESS] and first["listeners"][0]["attachedRoutes"] == 1
    assert {kind for kind, reason in condition_reasons(first["conditions"]).items() if kind == reason} == GOOD
    (replanned,) = plan_gateways({**verdict.gateway, "status": first}, route("r", rule("a"))).gateways
    assert is_equivalent(gateway_objects.gateway_status(replanned, [ADDRESS], LATER), first)


def test_gateway_is_not_programmed_without_requested_address() -> None:
    def gateway_with_address(address: str) -> Object:
        item = gateway(listener())
        item["spec"]["addresses"] = [{"type": "IPAddress", "value": address}]
        return item

    ipv6 = {"type": "IPAddress", "value": "2001:db8::1"}
    for item, addresses, reason in (
        (gateway(listener()), [], "AddressNotAssigned"),
        (gateway_with_address("192.0.2.9"), [ADDRESS], "AddressNotUsable"),
        (gateway_with_address("2001:DB8:0::1"), [ADDRESS, ipv6], "Programmed"),
    ):
        (verdict,) = plan_gateways(item).gateways
        status = gateway_objects.gateway_status(verdict, addresses, NOW)
        assert condition_reasons(status["conditions"])["Programmed"] == reason


def test_route_status_keeps_entries_of_other_controllers() -> None:
    foreign_entry = {"controllerName": "other.example/x", "parentRef": {"name": "x"}, "conditions": []}
    item = {**route("r", rule("a")), "status": {"parents": [foreign_entry]}}
    (verdict,) = plan_gateways(gateway(listener()), item).routes
    parents = gateway_objects.route_status(item, verdict.parents, NOW)["parents"]
    assert parents[0] == foreign_entry and parents[1]["parentRef"] == {"name": "web"}
    cleared = gateway_objects.route_status({**item, "status": {"parents": parents}}, (), NOW)
    assert cleared["parents"] == [foreign_entry]


def test_gateway_service_keeps_node_ports_and_third_party_metadata() -> None:
    item = gateway(listener(), listener("more", 8080))
    item["spec"]["infrastructure"] = {"annotations": {"kubeforge.io/address-pool": "public"}}
    (verdict,) = plan_gateways(item).gateways
    existing = {
        "metadata": {"labels": {"mine": "x"}, "annotations": {}},
        "spec": {"ports": [{"name": "port-80", "port": 80, "nodePort": 31000}], "clusterIP": "10.0.0.1"},
    }
    desired = gateway_objects.build_service(
        item, [gateway_listener for gateway_listener, _ in verdict.listeners], existing, {}
    )
    assert desired is not None and not gateway_objects.is_service_up_to_date(existing, desired)
    updated = gateway_objects.apply_desired_service(existing, desired)
    assert gateway_objects.is_service_up_to_date(updated, desired)
    assert [entry.get("nodePort") for entry in updated["spec"]["ports"]] == [31000, None]
    assert updated["spec"]["clusterIP"] == "10.0.0.1" and updated["metadata"]["labels"]["mine"] == "x"
    assert updated["metadata"]["annotations"] == {
        "kubeforge.io/address-pool": "public",
        "kubeforge.io/gateway-annotations": "kubeforge.io/address-pool",
    }


def test_gateway_reports_insecure_fallback_condition_only_while_enabled() -> None:
    reference = {"group": "", "kind": "ConfigMap", "name": "a"}

    def status_for_mode(mode: str, status: Object) -> Object:
        item = {**gateway(listener()), "status": status}
        validation = {"caCertificateRefs": [reference], "mode": mode}
        item["spec"]["tls"] = {"frontend": {"default": {"validation": validation}}}
        (verdict,) = plan_gateways(item).gateways
        return gateway_objects.gateway_status(verdict, [ADDRESS], NOW)

    foreign_condition = {"type": "Other", "reason": "Mine", "status": "True"}
    open_ = status_for_mode("AllowInsecureFallback", {"conditions": [foreign_condition]})
    assert condition_reasons(open_["conditions"])["InsecureFrontendValidationMode"] == "ConfigurationChanged"
    closed = status_for_mode("AllowValidOnly", open_)
    assert set(condition_reasons(closed["conditions"])) == {*GOOD, "Other"}


@pytest.mark.parametrize(
    "removed",
    [
        {"addresses": [ADDRESS]},
        {"infrastructure": {"annotations": {"a": "1", "b": "2"}}},
        {"infrastructure": {"labels": {"a": "1"}}},
    ],
)
def test_settings_removed_from_a_gateway_are_removed_from_its_service(removed: Object) -> None:
    item = gateway(listener())
    listeners = [gateway_listener for gateway_listener, _ in plan_gateways(item).gateways[0].listeners]
    existing = gateway_objects.build_service({**item, "spec": item["spec"] | removed}, listeners, None, {})
    desired = gateway_objects.build_service(item, listeners, existing, {})
    assert existing is not None and desired is not None
    existing["metadata"]["annotations"]["third-party"] = "x"
    assert not gateway_objects.is_service_up_to_date(existing, desired)
    updated = gateway_objects.apply_desired_service(existing, desired)
    assert updated["metadata"] == {**desired["metadata"], "annotations": {"third-party": "x"}}
    assert gateway_objects.is_service_up_to_date(updated, desired)
