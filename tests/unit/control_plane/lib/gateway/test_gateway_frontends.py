"""Gateways and routes → frontends, and their reported status."""

from typing import Any

import pytest

from control_plane.api.meta import Object, ObjectKey
from control_plane.lib.gateway import gateway_api, hosts
from control_plane.lib.gateway.model import ANY
from control_plane.node.gateway import haproxy_config
from tests.support.gateways import (
    build_object,
    cluster,
    create_ca,
    gateway,
    listener,
    route,
    rule,
    tls_secret,
)

PODS = {"a": [("10.0.0.1", 8080)], "b": [("10.0.0.2", 8080)]}


def plan_gateways(*objects: Object, **extra: Any) -> gateway_api.Outcome:
    return gateway_api.build_plan(cluster(*objects, services=PODS, **extra))


def listener_states(outcome: gateway_api.Outcome, number: int = 0) -> dict[str, dict[str, str]]:
    """Reasons by condition, of each listener of a Gateway."""
    listeners = outcome.gateways[number].listeners
    return {
        entry.name: {kind: state.reason for kind, state in entry.states.items()} for entry, _ in listeners
    }


def route_accepted_reasons(outcome: gateway_api.Outcome) -> dict[str, str]:
    return {
        verdict.route["metadata"]["name"]: verdict.parents[0][1]["Accepted"].reason
        for verdict in outcome.routes
    }


@pytest.mark.parametrize(
    ("one", "other", "both"),
    [
        (ANY, "a.example", "a.example"),
        ("*.example", "a.b.example", "a.b.example"),
        ("*.b.example", "*.example", "*.b.example"),
        ("*.example", "example", ""),
        ("a.example", "b.example", ""),
        ("*.example", "*.ample", ""),
    ],
)
def test_hostname_patterns_intersect_symmetrically(one: str, other: str, both: str) -> None:
    assert hosts.intersect_hostnames(one, other) == both == hosts.intersect_hostnames(other, one)


def test_oldest_gateway_wins_port_conflict_on_node_addresses() -> None:
    outcome = plan_gateways(
        gateway(listener("tls", 8443, "TLS", tls={"mode": "Passthrough"}), name="old", age=5),
        gateway(listener("tcp", 8443, "TCP"), listener("db", 5432, "TCP"), name="new", age=4),
        gateway(
            listener("db", 5432, "TCP"),
            listener("mixed", 443, "TLS", tls={"mode": "Passthrough"}),
            name="last",
        ),
    )
    assert listener_states(outcome, 1)["tcp"]["Accepted"] == "PortUnavailable"
    assert listener_states(outcome, 1)["db"]["Accepted"] == "Accepted"
    assert {conditions["Accepted"] for conditions in listener_states(outcome, 2).values()} == {
        "PortUnavailable"
    }
    assert not outcome.gateways[2].states["Accepted"].is_true


@pytest.mark.parametrize("port", [22, 6443, 10250, 30080])
def test_listener_on_reserved_node_port_is_port_unavailable(port: int) -> None:
    outcome = plan_gateways(gateway(listener("x", port)))
    assert listener_states(outcome)["x"]["Accepted"] == "PortUnavailable" and not outcome.plan.frontends


def test_tls_passthrough_and_terminate_on_one_port_conflict() -> None:
    outcome = plan_gateways(
        gateway(
            listener("end", 8443, "TLS", hostname="a.example", tls={"mode": "Terminate"}),
            listener("pass", 8443, "TLS", hostname="b.example", tls={"mode": "Passthrough"}),
        )
    )
    assert {conditions["Accepted"] for conditions in listener_states(outcome).values()} == {
        "ProtocolConflict"
    }
    assert not any(entry.kinds for entry, _ in outcome.gateways[0].listeners)


def test_gateways_with_own_addresses_can_use_the_same_port() -> None:
    def node_port_for(key: ObjectKey, port: int) -> int:
        return {"one": 31000, "two": 31001}.get(key.name, 0)

    outcome = plan_gateways(
        *(gateway(listener("ssh", 22, "TCP"), name=name) for name in ("one", "two", "new")),
        route("r", rule("a"), kind="TCPRoute", parents=[{"name": "two"}]),
        port_of=node_port_for,
    )
    assert [(frontend.port, frontend.public) for frontend in outcome.plan.frontends] == [
        (31000, 22),
        (31001, 22),
    ]
    states = {
        verdict.gateway["metadata"]["name"]: verdict.states["Programmed"].is_true
        for verdict in outcome.gateways
    }
    assert states == {"one": True, "two": True, "new": False}


@pytest.mark.parametrize(
    ("made_by", "reason"),
    [
        ({"parents": [{"name": "web", "sectionName": "none"}]}, "NoMatchingParent"),
        ({"parents": [{"name": "web", "port": 81}]}, "NoMatchingParent"),
        (
            {"namespace": "other", "parents": [{"name": "web", "namespace": "default"}]},
            "NotAllowedByListeners",
        ),
        ({"kind": "TLSRoute", "hosts": ("a.example",)}, "NotAllowedByListeners"),
        ({"hosts": ("a.elsewhere",)}, "NoMatchingListenerHostname"),
        ({"hosts": ("a.elsewhere", "b.example")}, "Accepted"),
    ],
)
def test_route_acceptance_reports_its_reason(made_by: dict[str, Any], reason: str) -> None:
    outcome = plan_gateways(gateway(listener(hostname="*.example")), route("r", rule("a"), **made_by))
    assert route_accepted_reasons(outcome) == {"r": reason}
    assert outcome.gateways[0].listeners[0][1] == (reason == "Accepted")


def test_cross_namespace_backend_service_needs_reference_grant() -> None:
    reference = {"name": "a", "namespace": "default", "port": 80}
    objects = (
        gateway(listener(allowedRoutes={"namespaces": {"from": "All"}})),
        route("r", rule(reference), namespace="other", parents=[{"name": "web", "namespace": "default"}]),
    )
    source = {"group": "gateway.networking.k8s.io", "kind": "HTTPRoute", "namespace": "other"}

    def reason(*grants: Object) -> str:
        return plan_gateways(*objects, *grants).routes[0].parents[0][1]["ResolvedRefs"].reason

    def grant(**target: str) -> Object:
        return build_object(
            "ReferenceGrant", "g", {"from": [source], "to": [{"group": "", "kind": "Service", **target}]}
        )

    assert reason() == "RefNotPermitted" == reason(grant(name="b")) == reason(grant(kind="Secret"))
    assert reason(grant()) == "ResolvedRefs" == reason(grant(name="a"))


def test_cross_namespace_certificate_needs_reference_grant() -> None:
    key = ObjectKey("other", "shown")
    certificate = {"certificateRefs": [{"name": "shown", "namespace": "other"}]}
    item = gateway(listener("tls", 443, "HTTPS", tls=certificate))
    source = {"group": "gateway.networking.k8s.io", "kind": "Gateway", "namespace": "default"}
    grant = build_object(
        "ReferenceGrant", "g", {"from": [source], "to": [{"group": "", "kind": "Secret"}]}, namespace="other"
    )
    assert gateway_api.secrets_of(cluster(item).objects) == set()
    assert listener_states(plan_gateways(item))["tls"]["ResolvedRefs"] == "RefNotPermitted"
    assert gateway_api.secrets_of(cluster(item, grant).objects) == {key}
    outcome = plan_gateways(item, grant, secrets={key: tls_secret(create_ca("h.example").pair)})
    assert listener_states(outcome)["tls"]["Programmed"] == "Programmed"
    assert outcome.plan.frontends[0].certificates == (("other_shown", ANY),)


def test_unsupported_route_rules_are_dropped_and_others_kept() -> None:
    pattern = {"headers": [{"name": "a", "type": "RegularExpression", "value": "(?=x)"}]}
    outcome = plan_gateways(gateway(listener()), route("r", rule("a"), rule("b", matches=[pattern])))
    states = outcome.routes[0].parents[0][1]
    assert states["Accepted"].is_true and states["PartiallyInvalid"].reason == "UnsupportedValue"
    assert states["PartiallyInvalid"].message == (
        "Dropped Rule rule 2: the pattern '(?=x)' is not supported from '(?=x)'"
    )
    assert [backend.name for backend in outcome.plan.backends] == ["default_a_80"]


@pytest.mark.parametrize(
    ("asked", "told"),
    [
        ({"sessionPersistence": {"type": "Header"}}, "sessionPersistence of type Header"),
        ({"sessionPersistence": {"sessionName": "a b"}}, "the name 'a b'"),
        ({"retry": {"codes": [418]}}, "retry.codes 418"),
        ({"retry": {"backoff": "1s"}}, "retry.backoff"),
    ],
)
def test_unsupported_rule_feature_is_rejected_by_name(asked: Object, told: str) -> None:
    outcome = plan_gateways(gateway(listener()), route("r", rule("a", **asked)))
    state = outcome.routes[0].parents[0][1]["Accepted"]
    assert (state.reason, state.message) == ("UnsupportedValue", f"rule 1: {told} is not supported")


def test_request_mirror_filter_is_unsupported_for_grpc_route() -> None:
    mirror = {"type": "RequestMirror", "requestMirror": {"backendRef": {"name": "b", "port": 80}}}
    outcome = plan_gateways(
        gateway(listener()), route("r", rule("a", matches=[{}], filters=[mirror]), kind="GRPCRoute")
    )
    state = outcome.routes[0].parents[0][1]["Accepted"]
    assert state.message == "rule 1: filter RequestMirror of a GRPCRoute is not supported"


def test_session_persistence_with_several_weighted_services_is_rejected() -> None:
    def reason(second_weight: int) -> str:
        shares = (
            {"name": name, "port": 80, "weight": weight} for name, weight in (("a", 1), ("b", second_weight))
        )
        outcome = plan_gateways(gateway(listener()), route("r", rule(*shares, sessionPersistence={})))
        return route_accepted_reasons(outcome)["r"]

    assert (reason(0), reason(1)) == ("Accepted", "UnsupportedValue")


@pytest.mark.parametrize("text", ["a\n    bind :1", "a %[env(HOME)] b", "'; \" \\ #", "ü\r"])
def test_user_text_is_escaped_in_haproxy_config(text: str) -> None:
    change = {"set": [{"name": "X-A", "value": text}]}
    outcome = plan_gateways(
        gateway(listener()),
        route(
            "r",
            rule(
                "a",
                matches=[
                    {"headers": [{"name": "b", "value": text}], "queryParams": [{"name": "c", "value": text}]}
                ],
                filters=[
                    {"type": "RequestHeaderModifier", "requestHeaderModifier": change},
                    {
                        "type": "URLRewrite",
                        "urlRewrite": {"path": {"type": "ReplaceFullPath", "replaceFullPath": text}},
                    },
                ],
            ),
        ),
    )
    slots = haproxy_config.assign_server_slots({}, outcome.plan.backends)
    written = haproxy_config.render(outcome.plan, slots, haproxy_config.Settings(), b"").contents
    assert all(text.encode() not in content for content in written.values())
    lines = written[haproxy_config.CONFIG].decode("ascii").splitlines()
    assert len([line for line in lines if line.startswith("    bind")]) == 3


def test_endpoint_change_does_not_restart_haproxy() -> None:
    objects = gateway(listener()), route("r", rule("a", timeouts={"request": "1s"}))

    def generation(address: str) -> str:
        plan = gateway_api.build_plan(cluster(*objects, services={"a": [(address, 8080)]})).plan
        return haproxy_config.render(
            plan, haproxy_config.assign_server_slots({}, plan.backends), haproxy_config.Settings(), b""
        ).generation

    assert generation("10.0.0.1") == generation("10.0.0.9")


def test_header_value_too_long_for_haproxy_is_rejected() -> None:
    long_header = {"set": [{"name": "X-A", "value": "ü" * 4096}]}
    filters = [{"type": "RequestHeaderModifier", "requestHeaderModifier": long_header}]
    outcome = plan_gateways(
        gateway(listener()), route("r", rule("a", filters=filters)), route("s", rule("b"))
    )
    assert route_accepted_reasons(outcome) == {"r": "UnsupportedValue", "s": "Accepted"}


def listener_set(*listeners: Object, name: str = "more", **extra: Any) -> Object:
    """A ListenerSet for the Gateway ``web``."""
    parent = {"name": "web", "namespace": "default"}
    return build_object("ListenerSet", name, {"parentRef": parent, "listeners": list(listeners)}, **extra)


def gateway_allowing_listener_sets(*listeners: Object, to: str = "All") -> Object:
    item = gateway(*listeners)
    item["spec"]["allowedListeners"] = {"namespaces": {"from": to}}
    return item


def listener_set_reasons(outcome: gateway_api.Outcome) -> dict[str, tuple[str, str]]:
    """Reasons of Accepted and Programmed."""
    return {
        verdict.listener_set["metadata"]["name"]: (
            verdict.states["Accepted"].reason,
            verdict.states["Programmed"].reason,
        )
        for verdict in outcome.gateways[0].sets
    }


@pytest.mark.parametrize(
    ("to", "reason"),
    [("All", "Accepted"), ("Same", "NotAllowed"), ("None", "NotAllowed"), ("", "NotAllowed")],
)
def test_allowed_listeners_controls_which_listener_sets_attach(to: str, reason: str) -> None:
    item = (
        gateway_allowing_listener_sets(listener(hostname="a.example"), to=to) if to else gateway(listener())
    )
    added = listener_set(listener(hostname="b.example"), namespace="other")
    set_route = route("r", rule("a"), namespace="other", parents=[{"name": "more", "kind": "ListenerSet"}])
    outcome = plan_gateways(item, added, set_route)
    assert listener_set_reasons(outcome)["more"][0] == reason
    assert route_accepted_reasons(outcome) == {
        "r": "Accepted" if reason == "Accepted" else "NoMatchingParent"
    }
    assert ("b.example" in {site.host for site in outcome.plan.frontends[0].places}) == (reason == "Accepted")


def test_routes_attach_only_to_listeners_of_their_named_parent() -> None:
    outcome = plan_gateways(
        gateway_allowing_listener_sets(listener("same-name", hostname="a.example")),
        listener_set(listener("same-name", hostname="b.example")),
        route("own", rule("a")),
        route(
            "added", rule("b"), parents=[{"name": "more", "kind": "ListenerSet", "sectionName": "same-name"}]
        ),
    )
    targets = {
        site.host: [choice.target for path in site.paths for choice in path.choices]
        for site in outcome.plan.frontends[0].places
    }
    assert targets == {"a.example": ["default_a_80"], "b.example": ["default_b_80"]}
    assert [count for _, count in outcome.gateways[0].listeners] == [1]
    assert [count for _, count in outcome.gateways[0].sets[0].listeners] == [1]


def test_oldest_listener_set_wins_port_and_hostname_conflicts() -> None:
    outcome = plan_gateways(
        gateway_allowing_listener_sets(listener("own", hostname="a.example")),
        listener_set(
            listener("late", hostname="a.example"), listener("first", hostname="b.example"), name="old", age=5
        ),
        listener_set(listener("late", hostname="b.example"), listener("other", 80, "TCP"), name="new", age=4),
    )
    assert listener_states(outcome)["own"]["Accepted"] == "Accepted"
    reasons = {
        (verdict.listener_set["metadata"]["name"], entry.name): entry.states["Programmed"].reason
        for verdict in outcome.gateways[0].sets
        for entry, _ in verdict.listeners
    }
    assert reasons == {
        ("old", "late"): "HostnameConflict",
        ("old", "first"): "Programmed",
        ("new", "late"): "HostnameConflict",
        ("new", "other"): "ProtocolConflict",
    }
    assert listener_set_reasons(outcome) == {
        "old": ("ListenersNotValid", "Programmed"),
        "new": ("ListenersNotValid", "ListenersNotValid"),
    }


def test_listener_set_does_not_inherit_gateways_certificate_grants() -> None:
    """A ListenerSet may not read a Secret just because its Gateway may."""
    tls = {"certificateRefs": [{"name": "shown", "namespace": "default"}]}
    added = listener_set(listener("tls", 443, "HTTPS", tls=tls), namespace="other")
    source = {"group": "gateway.networking.k8s.io", "kind": "ListenerSet", "namespace": "other"}
    grant = build_object("ReferenceGrant", "g", {"from": [source], "to": [{"group": "", "kind": "Secret"}]})
    item = gateway_allowing_listener_sets(listener())
    assert gateway_api.secrets_of(cluster(item, added).objects) == set()
    assert gateway_api.secrets_of(cluster(item, added, grant).objects) == {ObjectKey("default", "shown")}
    assert gateway_api.secrets_of(cluster(gateway(listener()), added, grant).objects) == set()
    assert listener_set_reasons(plan_gateways(item, added)) == {
        "more": ("ListenersNotValid", "ListenersNotValid")
    }
