"""The budgets for compiled output: what exceeds one fails closed, and costs other namespaces nothing."""

import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from control_plane.api import memo
from control_plane.api.meta import Object, ObjectKey, name_of
from control_plane.lib.gateway import budget, gateway_api, ingress, ingress_budget, limits
from control_plane.lib.gateway.model import Plan, merge_plans
from control_plane.node.gateway import haproxy_config
from tests.support import gateways
from tests.support.gateways import gateway, listener, route, rule

CLASSES = ({"metadata": {"name": ingress.CLASS}, "spec": {"controller": ingress.CONTROLLER}},)
SHARED = gateway(listener(allowedRoutes={"namespaces": {"from": "All"}}))
AUTH_FILTER = {"type": "ExtensionRef", "extensionRef": {"group": "a.b", "kind": "Auth", "name": "sso"}}
CLOSED = {"allowlist_source_range": "192.0.2.1"}


def compile_objects(*objects: Object, endpoints: int = 1) -> tuple[Plan, set[str]]:
    """Returns the plan, and the names of the refused Ingresses and routes."""
    pods = [(f"10.0.{number // 256}.{number % 256}", 80) for number in range(endpoints)]
    cluster = gateways.cluster(*(obj for obj in objects if obj["kind"] != "Ingress"), services={"a": pods})
    ingresses = tuple(obj for obj in objects if obj["kind"] == "Ingress")
    outcome = gateway_api.build_plan(cluster)
    plan = ingress.compile_ingresses(
        ingress.Cluster(ingresses, CLASSES, dict(cluster.services), {}, cluster.slices_of)
    )
    refused = {name_of(fault.about) for fault in plan.faults if fault.reason == "Refused"}
    refused |= {name_of(item.route) for item in outcome.routes if not item.parents[0][1]["Accepted"].is_true}
    return merge_plans(plan, outcome.plan), refused


def render(plan: Plan) -> dict[str, bytes]:
    slots = haproxy_config.assign_server_slots({}, plan.backends)
    return haproxy_config.render(plan, slots, haproxy_config.Settings(), b"").contents


def paths(count: int, start: str = "") -> dict[str, str]:
    return {f"/{start}{number}": "a" for number in range(count)}


def headers(count: int) -> str:
    return f"more_set_input_headers {' '.join(f'a-b-c-{number}:1' for number in range(count))};"


def matches(count: int, **path: str) -> Object:
    return rule("a", matches=[{"path": {"value": f"/{number}", **path}} for number in range(count)])


def snippet_and_paths(size: int) -> list[Object]:
    return [gateways.ingress("x", "h", paths(size), configuration_snippet=headers(size))]


def snippet_and_cookies(size: int) -> list[Object]:
    return [gateways.ingress("x", "h", paths(size), configuration_snippet=headers(size), affinity="cookie")]


def server_snippet_and_other_ingresses(size: int) -> list[Object]:
    snippet = headers(size).replace("input_", "")
    others = [gateways.ingress(f"i{n}", "h", paths(1, f"{n}-"), upstream_vhost=f"v{n}") for n in range(size)]
    return [gateways.ingress("x", "h", paths(1), server_snippet=snippet), *others]


def snippet_and_canaries(size: int) -> list[Object]:
    return [
        *snippet_and_paths(size),
        gateways.ingress("y", "h", paths(size), canary="true", canary_weight="1"),
    ]


def aliases_and_paths(size: int) -> list[Object]:
    aliases = [gateways.ingress(f"i{n}", "h", {}, server_alias=f"a{n}.example") for n in range(size)]
    return [gateways.ingress("x", "h", paths(size)), *aliases]


def source_ranges_and_paths(size: int) -> list[Object]:
    ranges = ",".join(f"10.{number // 256}.{number % 256}.0/24" for number in range(size))
    return [gateways.ingress("x", "h", paths(size), allowlist_source_range=ranges, affinity="cookie")]


def routes_on_one_host(size: int) -> list[Object]:
    return [SHARED, *(route(f"r{number}", rule("a", path=f"/{number}")) for number in range(size))]


def routes_on_many_hosts(size: int) -> list[Object]:
    return [
        SHARED,
        *(route(f"r{number}", rule("a"), hosts=(f"h{number}.example",)) for number in range(size)),
    ]


def patterns_and_paths(size: int) -> list[Object]:
    return [SHARED, route("x", matches(size), matches(size, type="RegularExpression"))]


def listeners_hosts_and_paths(size: int) -> list[Object]:
    listeners = (listener(f"l{number}", 20000 + number) for number in range(64))
    return [gateway(*listeners), route("x", matches(size), hosts=tuple(f"h{n}.example" for n in range(16)))]


def listener_sets(size: int) -> list[Object]:
    parent = gateway(listener())
    parent["spec"]["allowedListeners"] = {"namespaces": {"from": "All"}}
    specs = (
        {"parentRef": {"name": "web"}, "listeners": [listener(hostname=f"h{n}.example")]} for n in range(size)
    )
    return [parent, *(gateways.build_object("ListenerSet", f"s{n}", spec) for n, spec in enumerate(specs))]


@pytest.fixture
def small_budget(monkeypatch: pytest.MonkeyPatch) -> int:
    monkeypatch.setattr(limits, "NAMESPACE_BYTES", 1 << 20, raising=False)
    monkeypatch.setattr(limits, "CLUSTER_BYTES", 2 << 20, raising=False)
    return 1 << 20


def count_calls(objects: list[Object]) -> int:
    """Returns the number of function calls that compiling and rendering take."""
    calls = 0

    def count(*_: object) -> None:
        nonlocal calls
        calls += 1

    memo.clear_all_caches()
    sys.setprofile(count)
    try:
        plan, refused = compile_objects(*objects)
        render(plan)
    finally:
        sys.setprofile(None)
    assert not refused
    return calls


@pytest.mark.parametrize(
    "build",
    [
        snippet_and_paths,
        aliases_and_paths,
        source_ranges_and_paths,
        routes_on_one_host,
        routes_on_many_hosts,
        listener_sets,
    ],
)
def test_work_grows_linearly(build: Callable[[int], list[Object]]) -> None:
    assert count_calls(build(300)) < 12 * count_calls(build(30))


@pytest.mark.parametrize(
    "build",
    [
        snippet_and_cookies,
        server_snippet_and_other_ingresses,
        snippet_and_canaries,
        patterns_and_paths,
        listeners_hosts_and_paths,
    ],
)
def test_lists_that_multiply_stay_within_the_budget(
    build: Callable[[int], list[Object]], small_budget: int
) -> None:
    assert compile_objects(*build(1))[1] == set()
    neighbor = gateways.ingress("neighbor", "other.example", paths(1), namespace="other")
    plan, refused = compile_objects(*build(200), neighbor)
    assert refused and "neighbor" not in refused
    assert sum(map(len, render(plan).values())) < small_budget


def test_ordinary_namespace_with_thousands_of_ingresses_fits() -> None:
    annotations = {"rewrite_target": "/$2", "enable_cors": "true", "proxy_body_size": "8m", **CLOSED}
    items = (
        gateways.ingress(f"i{n}", f"h{n}.example", {"/app(/|$)(.*)": "a"}, **annotations) for n in range(2000)
    )
    assert compile_objects(*items)[1] == set()


@pytest.mark.usefixtures("small_budget")
def test_newer_ingress_over_the_budget_is_refused_and_its_restricted_paths_are_closed() -> None:
    large = gateways.ingress("large", "h", paths(500), affinity="cookie", **CLOSED)
    plan, refused = compile_objects(gateways.ingress("open", "h", {"/": "a"}, age=9), large)
    backends = {entry.path: entry.backend for entry in plan.sites[0].routes}
    assert (refused, backends["/7/"], backends["/"]) == ({"large"}, "_forbidden", "default_a_80")
    assert "its namespace would need more than 1 MiB" in plan.faults[0].message


@pytest.mark.usefixtures("small_budget")
def test_namespace_is_not_served_if_not_even_its_closed_paths_fit() -> None:
    large = gateways.ingress("large", "h", paths(900), use_regex="true", **CLOSED)
    plan, refused = compile_objects(gateways.ingress("open", "h", {"/": "a"}, age=9), large)
    assert (refused, plan.sites) == ({"open", "large"}, ())


@pytest.mark.usefixtures("small_budget")
@pytest.mark.parametrize(
    ("count", "expected"), [(200, {"/": "default_a_80", "/admin/": "_unprotected"}), (9000, {})]
)
def test_protected_route_over_the_budget_does_not_fall_through(count: int, expected: dict[str, str]) -> None:
    rules = (
        matches(count),
        matches(count, type="RegularExpression"),
        rule("a", path="/admin", filters=[AUTH_FILTER]),
    )
    plan, _ = compile_objects(SHARED, route("open", rule("a"), age=9), route("large", *rules))
    targets = {entry.path: entry.choices[0].target for entry in plan.frontends[0].places[0].paths}
    assert {path: targets[path] for path in ("/", "/admin/") if path in targets} == expected


def test_large_namespaces_cannot_crowd_out_a_newer_small_one(small_budget: int) -> None:
    large = [
        gateways.ingress(
            f"i{team}-{n}", f"h{team}-{n}", paths(20), namespace=f"n{team}", age=9, affinity="cookie"
        )
        for team in range(8)
        for n in range(8)
    ]
    _, refused = compile_objects(*large, gateways.ingress("small", "small", paths(5), namespace="new"))
    assert len(refused) > len(large) / 2
    assert refused.isdisjoint({"small", *(f"i{team}-0" for team in range(8))})


def test_ports_are_limited_for_each_namespace_and_for_the_cluster() -> None:
    def wide(number: int, namespace: str) -> Object:
        listeners = (listener(f"l{n}", 20000 + 64 * number + n) for n in range(64))
        return gateway(*listeners, name=f"g{number}", namespace=namespace, age=9)

    assert len(compile_objects(*(wide(n, "one") for n in range(9)))[0].frontends) == limits.NAMESPACE_PORTS
    small = gateway(listener(port=8080), namespace="small")
    ports = {
        item.port for item in compile_objects(*(wide(n, f"n{n}") for n in range(30)), small)[0].frontends
    }
    assert 8080 in ports and len(ports) <= limits.CLUSTER_PORTS
    sharing = [gateway(listener(port=8080), namespace=f"n{n}") for n in range(limits.CLUSTER_PORTS + 1)]
    verdicts = gateway_api.build_plan(gateways.cluster(*sharing)).gateways
    assert all(verdict.states["Accepted"].is_true for verdict in verdicts)


@pytest.mark.usefixtures("small_budget")
def test_controller_manager_without_endpoints_refuses_what_the_nodes_refuse() -> None:
    items = [gateways.ingress(f"i{n}", f"h{n}", paths(20), affinity="cookie") for n in range(20)]
    assert compile_objects(*items, endpoints=0)[1] == compile_objects(*items, endpoints=500)[1] != set()


def test_backends_of_a_namespace_with_too_many_servers_use_a_share_of_their_endpoints() -> None:
    plan, _ = compile_objects(gateways.ingress("x", "h", paths(200), affinity="cookie"), endpoints=1000)
    slots = haproxy_config.assign_server_slots({}, plan.backends)
    counts = {sum(map(bool, servers)) for name, servers in slots.items() if name.startswith("default_")}
    assert counts == {limits.NAMESPACE_SERVERS // 200}


def test_secrets_beyond_the_budget_are_not_watched() -> None:
    items = [gateways.ingress(f"i{number}", "h", {}) for number in range(6)]
    for item in items:
        item["spec"]["tls"] = [{"secretName": f"{name_of(item)}-{n}"} for n in range(limits.INGRESS_SECRETS)]
    assert len(ingress.all_secrets(items, CLASSES)) == limits.NAMESPACE_SECRETS
    assert compile_objects(*items)[1] == {"i5"}


def test_route_cannot_lead_to_the_service_of_a_gateway() -> None:
    key = gateway_api.gateway_service_key(ObjectKey("default", "web"))
    cluster = gateways.cluster(
        SHARED, route("loop", rule(key.name)), services={key.name: [("10.0.0.1", 30080)]}
    )
    cluster.services[key]["metadata"]["labels"] = {gateway_api.GATEWAY_NAME: "web"}
    outcome = gateway_api.build_plan(cluster)
    assert [backend.name for backend in outcome.plan.backends] == ["_invalid"]
    assert "leads back to the gateway" in outcome.routes[0].parents[0][1]["ResolvedRefs"].message


def test_names_of_shared_files_have_a_collision_resistant_hash() -> None:
    objects = gateways.ingress("x", "h", paths(1), rewrite_target="/$1"), *patterns_and_paths(1)
    names = [name for name in render(compile_objects(*objects)[0]) if name.startswith(("data-", "pattern-"))]
    assert len(names) == 2 and all(len(name.partition("-")[2]) * 4 >= 160 for name in names)


def test_secrets_of_listeners_beyond_the_budget_are_not_watched() -> None:
    def with_secrets(number: int, namespace: str = "default") -> Object:
        references = ([{"name": f"s{number}-{n}-{m}"} for m in range(64)] for n in range(64))
        listeners = (
            listener(f"l{n}", 443, "HTTPS", hostname=f"h{n}.example", tls={"certificateRefs": refs})
            for n, refs in enumerate(references)
        )
        return gateway(*listeners, name=f"g{number}", namespace=namespace)

    cluster = gateways.cluster(with_secrets(0), with_secrets(1), with_secrets(2, "other"))
    watched = {(key.namespace, key.name[:2]) for key in gateway_api.secrets_of(cluster.objects)}
    assert watched == {("default", "s0"), ("other", "s2")}
    verdicts = {name_of(item.gateway): str(item) for item in gateway_api.build_plan(cluster).gateways}
    assert [name for name, text in verdicts.items() if "more than 5000 Secrets" in text] == ["g1"]


def test_one_service_with_too_many_endpoints_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "NAMESPACE_SERVERS", 10)
    plan, _ = compile_objects(gateways.ingress("x", "h", paths(1)), endpoints=20)
    assert haproxy_config.server_caps(plan.backends) == {"default": 10}


def test_routes_whose_patterns_allow_only_short_requests_say_so() -> None:
    def patterns(name: str, host: str, count: int) -> Object:
        paths = [{"type": "RegularExpression", "value": f"/.*/{name}{n}/.*/x"} for n in range(count)]
        return route(name, rule("a", matches=[{"path": path} for path in paths]), hosts=(host,))

    plain = route("plain", rule("a"), hosts=("full.example",))
    routes = patterns("many", "full.example", 200), patterns("few", "other.example", 2), plain
    outcome = gateway_api.build_plan(gateways.cluster(SHARED, *routes, services={"a": []}))
    accepted = {name_of(item.route): item.parents[0][1]["Accepted"] for item in outcome.routes}
    assert all(state.is_true for state in accepted.values())
    assert [name for name, state in accepted.items() if "get 400 on host full.example" in state.message] == [
        "many"
    ]


@pytest.mark.parametrize(("target", "count"), [("/", 3000), ("/$2", 1400)])
def test_namespace_fits_as_many_ingresses_as_the_manual_says(target, count):
    manual = " ".join((Path(__file__).parents[5] / "docs/gateway-limits.md").read_text().split())
    assert f"about {count:,} " in manual
    items, secrets = [], {}
    for number in range(count):
        host, path = f"app{number}.example.com", f"/app{number}(/|$)(.*)"
        items.append(gateways.ingress(f"i{number}", host, {path: f"s{number}"}, rewrite_target=target))
        items[-1]["spec"]["tls"] = [{"hosts": [host], "secretName": host}]
        secrets[ObjectKey("default", host)] = {"data": {"tls.crt": "x" * 4800}}
    assert not ingress_budget.admit(items, secrets, set()).refusals


def test_percentage_of_the_cluster_budget_refuses_the_newest_objects_of_the_largest_namespace(small_budget):
    paths = {f"/{number}": "a" for number in range(100)}
    ingresses = (
        *(gateways.ingress(f"i{n}", f"h{n}.example", paths, age=9 - n) for n in range(5)),
        gateways.ingress("small", "small.example", {"/": "a"}, namespace="other"),
    )
    hosts = tuple(f"h{number}.example" for number in range(16))
    routes = [route(f"r{n}", rule("a", path=f"/{n}"), hosts=hosts) for n in range(10)]
    refused = {}
    for percent in (100, 3):
        cluster = gateways.cluster(SHARED, *routes, services={"a": []}, budget_percent=percent)
        plan = ingress.compile_ingresses(
            ingress.Cluster(
                ingresses, CLASSES, cluster.services, {}, cluster.slices_of, budget_percent=percent
            )
        )
        faults = (*plan.faults, *gateway_api.build_plan(cluster).over_budget)
        refused[percent] = {name_of(fault.about) for fault in faults if budget.NODE_REASON in fault.message}
    assert not refused[100]
    assert {"i4", "r9"} <= refused[3] and not {"i0", "r0", "small", "web"} & refused[3]
