"""No set of patterns lets one request use much of HAProxy's CPU time, and ordinary patterns keep working."""

import pytest

from control_plane.api.meta import Object
from tests.component.gateway.proxy import Proxy
from tests.support.gateways import gateway, ingress, listener, route, rule

HOST = "h.example"
EXPENSIVE = (
    "(a|aa)+x{}$",
    ".*(?=[ab]*[cd]{})",
    ".*a.*a.*a.*[cd]{}",
    "(?:a?){{30}}a{{30}}[cd]{}",
    "a*a*[cd]{}",
)
COUNT = 48


def regex_paths(patterns: list[str], **annotations: str) -> list[Object]:
    paths = {f"/{pattern}": "a" for pattern in patterns}
    return [ingress("one", HOST, paths, **{"use_regex": "true", **annotations})]


def restricted_paths(patterns: list[str]) -> list[Object]:
    return regex_paths(patterns[:12], allowlist_source_range="192.0.2.1")


def captures(patterns: list[str]) -> list[Object]:
    return regex_paths([f"(?:{patterns[0]}|.)()()()()()()()()"], rewrite_target="/$1$2$3$4$5$6$7$8")


def snippet(patterns: list[str]) -> list[Object]:
    variables = ("http_x", "arg_x", "uri")
    text = "".join(
        f'if (${variables[n % 3]} ~ "{item}") {{ return 403; }}' for n, item in enumerate(patterns)
    )
    return [ingress("one", HOST, {"/": "a"}, configuration_snippet=text)]


def canary(patterns: list[str]) -> list[Object]:
    annotations = {"canary": "true", "canary_by_header": "x", "canary_by_header_pattern": patterns[0]}
    return [ingress("one", HOST, {"/": "a"}), ingress("two", HOST, {"/": "b"}, **annotations)]


def route_matches(patterns: list[str]) -> list[Object]:
    matches: list[Object] = []
    for pattern in (pattern.replace("(?=", "(?:") for pattern in patterns):
        value = {"type": "RegularExpression", "value": f"/?{pattern}"}
        matches += [
            {"path": value},
            *({kind: [{"name": "x", **value}]} for kind in ("headers", "queryParams")),
        ]
    return [gateway(listener()), route("one", rule("a", matches=matches))]


@pytest.mark.tier3  # It measures CPU time.
@pytest.mark.parametrize("build", [regex_paths, restricted_paths, captures, snippet, canary, route_matches])
def test_expensive_patterns_cost_a_request_little_cpu_time(proxy: Proxy, build) -> None:
    for template in EXPENSIVE:
        plan = proxy.serve_ingresses_and_gateways(*build([template.format(n) for n in range(COUNT)]))
        assert {fault.reason for fault in plan.faults} <= {"ExpensivePatterns"}
        for length in (60, 250, 500, 1000, 2000, 4000, 8000, 30_000):
            # The end has the characters without which PCRE2 would not even try.
            subject, before = "a" * length + "-x0123456789", proxy.cpu_seconds()
            proxy.send_request(f"/{subject}?x={subject}" if length <= 8000 else "/", X=subject)
            assert proxy.cpu_seconds() - before < 1, (template, length)


def test_a_thousand_ordinary_patterns_allow_long_paths(proxy: Proxy) -> None:
    shapes = (
        "svc{}(/|$)(.*)",
        "api/v{}/([^/]+)/items/([0-9]+)$",
        r"static{}/.*\.(js|css)$",
        "u{}/(.*)/edit/(.*)",
    )
    plan = proxy.serve_ingresses_and_gateways(*regex_paths([s.format(n) for s in shapes for n in range(250)]))
    assert plan.faults == ()
    long = "x" * 4000
    paths = (f"/svc7/{long}", f"/api/v7/{long}/items/1", f"/static7/{long}.js", f"/u7/{long}/edit/1")
    assert {proxy.pod(path) for path in paths} == {"a"}


def test_ordinary_conditions_allow_long_headers(proxy: Proxy) -> None:
    text = "".join(f'if ($http_cookie ~* "(bad|worse){n}=1") {{ return 403; }}' for n in range(20))
    proxy.serve_ingresses_and_gateways(ingress("one", HOST, {"/": "a"}, configuration_snippet=text))
    assert [proxy.pod(Cookie="x" * 16_000 + end) for end in ("", "; worse19=1")] == ["a", "403"]


def test_route_match_that_reaches_the_step_limit_does_not_fall_through(proxy: Proxy) -> None:
    proxy.serve(
        gateway(listener()),
        route("one", rule("a"), rule("b", path="/((x+x+)+y|x+z)", kind="RegularExpression")),
    )
    assert [proxy.pod(path) for path in ("/xxz", "/other", f"/{'x' * 60}z")] == ["b", "a", "400"]


def test_route_match_with_many_conditions_needs_all_of_them(proxy: Proxy) -> None:
    headers = {f"h{number}": f"v{number}" for number in range(16)}
    match = {"headers": [{"name": name, "value": value} for name, value in headers.items()]}
    proxy.serve(gateway(listener()), route("one", rule("a"), rule("b", matches=[match])))
    assert proxy.pod(**headers) == "b"
    assert {proxy.pod(**{**headers, name: f"{value}0"}) for name, value in headers.items()} == {"a"}


def test_route_patterns_that_start_differently_allow_long_paths(proxy: Proxy) -> None:
    matches = [{"path": {"type": "RegularExpression", "value": f"/u{n}/.*/edit/.*"}} for n in range(100)]
    proxy.serve(gateway(listener()), route("one", rule("a", matches=matches)))
    assert proxy.pod(f"/u7/{'x' * 4000}/edit/1") == "a"
