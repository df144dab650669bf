"""Gateways and routes with a real API server: who reports their status, and the node serves them."""

from typing import Any

from tests.component.gateway.ingress_environment import (
    GATEWAY_API,
    NODE_ADDRESS,
    IngressEnvironment,
    ingress_path,
)
from tests.component.gateway.objects import condition_states, gateway, route
from tests.support.waiting import eventually


def test_gateway_serves_routes_alongside_ingresses_and_reports_status(
    ingress_env: IngressEnvironment,
) -> None:
    for name in ("routed", "ingressed"):
        ingress_env.create_service(name, ingress_env.pod(name))
    secure = {
        "name": "secure",
        "port": 443,
        "protocol": "HTTPS",
        "tls": {"certificateRefs": [{"name": "shown"}]},
    }
    ingress_env.make(
        gateway("first", {"name": "http", "port": 80, "protocol": "HTTP"}, secure),
        route("one", "routed.example", "routed", "first"),
    )
    ingress_env.create_ingress(
        "other", {"rules": [{"host": "ingressed.example", "http": {"paths": [ingress_path("ingressed")]}}]}
    )
    ingress_env.wait_for_response_from("routed.example", "/", "routed")
    ingress_env.wait_for_response_from("ingressed.example", "/", "ingressed")

    def gateway_conditions() -> dict[str, str]:
        return condition_states(ingress_env.status("gateway", "first").get("conditions", []))

    programmed = {"Accepted": "True Accepted", "Programmed": "True Programmed"}
    eventually(
        lambda: gateway_conditions() == {**programmed, "ResolvedRefs": "False ListenersNotResolved"},
        "the status",
    )
    status = ingress_env.status("gateway", "first")
    assert status["addresses"] == [{"type": "IPAddress", "value": NODE_ADDRESS}]
    assert [(entry["name"], entry["attachedRoutes"]) for entry in status["listeners"]] == [
        ("http", 1),
        ("secure", 1),
    ]
    assert (
        condition_states(status["listeners"][1]["conditions"])["ResolvedRefs"]
        == "False InvalidCertificateRef"
    )
    (parent,) = ingress_env.status("httproute", "one")["parents"]
    assert condition_states(parent["conditions"]) == {
        "Accepted": "True Accepted",
        "ResolvedRefs": "True ResolvedRefs",
    }

    ingress_env.secret(
        "shown", *ingress_env.server.authority.issue("shown", usage="server", names=("routed.example",))
    )
    ingress_env.wait_for_response_from("routed.example", "/", "routed", secure=True)
    ingress_env.wait_for_response_from("ingressed.example", "/", "ingressed")


def test_route_that_breaks_haproxy_config_is_excluded_and_reported(ingress_env: IngressEnvironment) -> None:
    """HAProxy's regular expression library allows at most 250 nested parentheses."""
    ingress_env.create_service("goes-on", ingress_env.pod("goes-on"))
    deep = route("deep", "deep.example", "goes-on", "third")
    pattern = f"{'(' * 251}a{')' * 251}"
    header = {"name": "a", "type": "RegularExpression", "value": pattern}
    deep["spec"]["rules"][0]["matches"] = [{"headers": [header]}]
    http = {"name": "http", "port": 80, "protocol": "HTTP"}
    ingress_env.make(gateway("third", http), route("early", "early.example", "goes-on", "third"), deep)
    ingress_env.wait_for_response_from("early.example", "/", "goes-on")
    eventually(lambda: "Refused" in ingress_env.events("deep"), "an Event")
    ingress_env.make(route("late", "late.example", "goes-on", "third"))
    ingress_env.wait_for_response_from("late.example", "/", "goes-on")
    assert ingress_env.send_request("deep.example", a="a")[0] == 404
    path = f"{GATEWAY_API}/namespaces/default/httproutes/deep"
    valid_rules = [{"matches": [{"headers": [{**header, "value": "a"}]}], **_backend_rule("goes-on")}]
    assert ingress_env.admin.merge_patch(path, {"spec": {"rules": valid_rules}}).status == 200
    ingress_env.wait_for_response_from("deep.example", "/", "goes-on", a="a")


def _backend_rule(service: str) -> dict[str, Any]:
    return {"backendRefs": [{"name": service, "port": 80}]}


def test_unsupported_listener_or_filter_is_rejected_without_affecting_others(
    ingress_env: IngressEnvironment,
) -> None:
    ingress_env.create_service("steady-on", ingress_env.pod("steady-on"))
    extension_ref = {"group": "example.com", "kind": "Filter", "name": "theirs"}
    unsupported = route("extended", "extended.example", "steady-on", "second")
    unsupported["spec"]["rules"][0]["filters"] = [{"type": "ExtensionRef", "extensionRef": extension_ref}]
    ingress_env.make(
        gateway(
            "second",
            {"name": "http", "port": 80, "protocol": "HTTP", "hostname": "*.example"},
            {"name": "ssh", "port": 22, "protocol": "TCP"},
        ),
        unsupported,
        route("served", "served.example", "steady-on", "second"),
    )
    ingress_env.wait_for_response_from("served.example", "/", "steady-on")
    eventually(lambda: ingress_env.status("httproute", "extended").get("parents"), "a status")
    (parent,) = ingress_env.status("httproute", "extended")["parents"]
    assert condition_states(parent["conditions"])["Accepted"] == "False UnsupportedValue"
    assert "filter ExtensionRef is not supported" in str(parent)
    listeners = {
        entry["name"]: condition_states(entry["conditions"])
        for entry in ingress_env.status("gateway", "second")["listeners"]
    }
    assert listeners["ssh"]["Accepted"] == "False PortUnavailable"


def test_listener_set_listeners_are_served_by_gateway(ingress_env: IngressEnvironment) -> None:
    ingress_env.create_service("added", ingress_env.pod("added"))
    item = gateway("shared", {"name": "http", "port": 80, "protocol": "HTTP", "hostname": "own.example"})
    item["spec"]["allowedListeners"] = {"namespaces": {"from": "Same"}}
    listener = {"name": "http", "port": 80, "protocol": "HTTP", "hostname": "added.example"}
    spec = {"parentRef": {"name": "shared"}, "listeners": [listener]}
    attached_route = route("asking", "added.example", "added", "more")
    attached_route["spec"]["parentRefs"][0]["kind"] = "ListenerSet"
    ingress_env.make(
        item, {"kind": "ListenerSet", "metadata": {"name": "more"}, "spec": spec}, attached_route
    )
    ingress_env.wait_for_response_from("added.example", "/", "added")
    eventually(
        lambda: ingress_env.status("gateway", "shared").get("attachedListenerSets") == 1, "it is counted"
    )
    status = eventually(lambda: ingress_env.status("listenerset", "more"), "a status")
    assert condition_states(status["conditions"]) == {
        "Accepted": "True Accepted",
        "Programmed": "True Programmed",
    }
    assert [(entry["name"], entry["attachedRoutes"]) for entry in status["listeners"]] == [("http", 1)]


def test_routes_rejected_by_haproxy_are_excluded_and_others_served(ingress_env: IngressEnvironment) -> None:
    """PCRE2 writes out repeated groups, so these patterns are too large for it."""
    ingress_env.create_service("survivor", ingress_env.pod("survivor"))
    header = {"name": "a", "type": "RegularExpression", "value": "(){9999}(){9999}"}
    oversized = [
        route(f"large-{number}", f"large-{number}.test", "survivor", "fourth") for number in range(8)
    ]
    for http_route in oversized:
        http_route["spec"]["rules"][0]["matches"] = [{"headers": [header]}]
    listener = {"name": "http", "port": 80, "protocol": "HTTP"}
    ingress_env.make(
        *oversized, route("other", "survivor.test", "survivor", "fourth"), gateway("fourth", listener)
    )
    ingress_env.wait_for_response_from("survivor.test", "/", "survivor")
    eventually(
        lambda: all(
            "Refused" in ingress_env.events(http_route["metadata"]["name"]) for http_route in oversized
        ),
        "the Events",
    )
