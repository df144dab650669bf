"""Routes of Gateways in a real HAProxy."""

from collections import Counter
from typing import Any

from control_plane.api.meta import Object
from tests.component.gateway.proxy import Proxy
from tests.support.gateways import gateway, listener, route, rule
from tests.support.waiting import eventually

PATTERNS = (
    "/v[0-9]+/.*",
    "(?i)chrome|firefox",
    r"/(?:a|b\.c){2,3}?/[^/]+\d",
    "[a-f0-9]{8}(-[a-f0-9]{4}){3}-[a-f0-9]{12}",
    r"[-\w. #']{3}",
    "[^a]{1000}",
    "#",
)


def test_most_specific_http_route_match_wins(proxy: Proxy) -> None:
    header = {"headers": [{"name": "version", "value": "two ü'\"\\"}]}
    query = {"queryParams": [{"name": "animal", "value": "big whale"}]}
    proxy.serve(
        gateway(listener()),
        route("one", rule("a"), rule("b", path="/x"), rule("c", path="/x", kind="Exact")),
        route(
            "two",
            rule("c", matches=[header]),
            rule("b", matches=[{"method": "POST"}]),
            rule("b", matches=[query]),
        ),
    )
    assert [proxy.pod(path) for path in ("/", "/xy", "/x", "/x/", "/x/y")] == ["a", "a", "c", "b", "b"]
    assert proxy.pod(method="POST") == "b"
    assert proxy.pod(version="two ü'\"\\".encode().decode("latin-1")) == "c"
    assert proxy.pod("/x/", version="two") == "b"
    assert proxy.pod("/?animal=big+whale") == "b" == proxy.pod("/?a=b&animal=big%20whale")
    assert proxy.pod("/?animal=big") == "a"


def test_regex_path_match_ranks_between_exact_and_prefix(proxy: Proxy) -> None:
    def regex_match(kind: str, value: str) -> Object:
        return {kind: [{"name": "x-a", "type": "RegularExpression", "value": value}]}

    proxy.serve(
        gateway(listener()),
        route(
            "one",
            rule("a", path="/shop/"),
            rule("b", path="/[a-z]+/v[0-9]+/?", kind="RegularExpression"),
            rule("c", path="/shop/v1", kind="Exact"),
            rule("b", path="/h", matches=[regex_match("headers", r"(?i)chr.me \d+")]),
            rule("c", matches=[regex_match("queryParams", "a b|[^c]{2}")]),
        ),
        *(
            route(
                f"more-{number}",
                rule("a", matches=[regex_match("headers", pattern)]),
                hosts=("more.example",),
            )
            for number, pattern in enumerate(PATTERNS)
        ),
    )
    responders = [proxy.pod(path) for path in ("/shop/v1", "/shop/v2", "/shop/v2/x", "/shop/V2", "/any/v3/")]
    assert responders == ["c", "b", "a", "a", "b"]
    assert [proxy.pod("/", x_a=value) for value in ("CHROME 12", "chrome 12b", "a chrome 1")] == [
        "b",
        "404",
        "404",
    ]
    assert [proxy.pod(f"/?x-a={value}") for value in ("a+b", "xy", "xyz")] == ["c", "c", "404"]
    assert [proxy.pod("/", "more.example", x_a=value) for value in ("/v1/x", "[")] == ["a", "404"]


def test_most_specific_listener_and_hostname_win(proxy: Proxy) -> None:
    parent_refs = [{"name": "web", "sectionName": "one"}]
    proxy.serve(
        gateway(listener(), listener("one", hostname="*.one.example")),
        route(
            "rest",
            rule("a"),
            hosts=("h.example", "*.h.example", "x.one.example"),
            parents=[{"name": "web", "sectionName": "http"}],
        ),
        route("wild", rule("b"), parents=parent_refs),
        route("exact", rule("c", path="/c"), hosts=("c.one.example",), parents=parent_refs),
    )
    assert proxy.pod(host="h.example:80") == "a" == proxy.pod(host="A.b.h.example")
    assert proxy.pod(host="other.example") == "404"
    assert proxy.pod(host="x.one.example") == "b" == proxy.pod(host="x.y.one.example")
    assert proxy.pod("/c", "c.one.example") == "c"


def test_http_route_filters_modify_requests_and_responses(proxy: Proxy) -> None:
    value = "a 'b' \"c\" \\ %[src] # ü"
    change = {
        "set": [{"name": "X-Set", "value": value}],
        "add": [{"name": "X-Add", "value": "2"}],
        "remove": ["X-Gone"],
    }
    response_change = {"set": [{"name": "X-Old", "value": "new"}], "add": [{"name": "X-New", "value": value}]}
    rewrite = {"hostname": "in.example", "path": {"type": "ReplacePrefixMatch", "replacePrefixMatch": "/new"}}
    strip_prefix = {"path": {"type": "ReplacePrefixMatch", "replacePrefixMatch": "/"}}
    full = {"path": {"type": "ReplaceFullPath", "replaceFullPath": "/full path"}}
    proxy.serve(
        gateway(listener()),
        route(
            "one",
            rule(
                "a",
                path="/old",
                filters=[
                    {"type": "RequestHeaderModifier", "requestHeaderModifier": change},
                    {"type": "ResponseHeaderModifier", "responseHeaderModifier": response_change},
                    {"type": "URLRewrite", "urlRewrite": rewrite},
                ],
            ),
            rule("a", path="/gone", filters=[{"type": "URLRewrite", "urlRewrite": strip_prefix}]),
            rule("a", path="/full", filters=[{"type": "URLRewrite", "urlRewrite": full}]),
        ),
    )
    status, echoed = proxy.send_request("/old/x?y=1", X_Gone="1", X_Add="1", X_Set="1")
    headers = echoed["headers"]
    assert status == 200 and echoed["path"] == "/new/x?y=1" and headers["host"] == "in.example"
    assert headers["x-set"].encode("latin-1").decode() == value and "x-gone" not in headers
    assert proxy.answer.getheader("X-Old") == "new"
    assert (proxy.answer.getheader("X-New") or "").encode("latin-1").decode() == value
    assert [proxy.send_request(path)[1]["path"] for path in ("/old", "/gone", "/gone/x", "/full/x?z")] == [
        "/new",
        "/",
        "/x",
        "/full%20path?z",
    ]


def test_request_redirect_changes_given_fields_and_omits_default_port(proxy: Proxy) -> None:
    def redirect_rule(match: str, **redirect: Any) -> Object:
        return rule(path=match, filters=[{"type": "RequestRedirect", "requestRedirect": redirect}])

    prefix = {"type": "ReplacePrefixMatch", "replacePrefixMatch": "/p"}
    proxy.serve(
        gateway(listener(), listener("more", 8080)),
        route(
            "one",
            redirect_rule("/host", hostname="o.example", statusCode=301),
            redirect_rule("/secure", scheme="https"),
            redirect_rule("/port", port=8443),
            redirect_rule("/known", port=80),
            redirect_rule("/both", scheme="https", port=443, path=prefix),
        ),
    )
    assert proxy.send_request("/host/x?y") == (301, "http://o.example/host/x?y")
    assert proxy.send_request("/host", port=8080) == (301, "http://o.example:8080/host")
    assert proxy.send_request("/secure", port=8080) == (302, "https://h.example/secure")
    assert proxy.send_request("/port") == (302, "http://h.example:8443/port")
    assert proxy.send_request("/known", port=8080) == (302, "http://h.example/known")
    assert proxy.send_request("/both/x?y") == (302, "https://h.example/p/x?y")


def test_cors_filter_allows_only_listed_origins(proxy: Proxy) -> None:
    allowed = {
        "allowOrigins": ["https://a.example", "https://*.b.example"],
        "allowMethods": ["*"],
        "allowHeaders": ["x-one", "x-two"],
        "allowCredentials": True,
    }
    proxy.serve(gateway(listener()), route("one", rule("a", filters=[{"type": "CORS", "cors": allowed}])))

    def cors_headers(method: str, origin: str) -> list[str | None]:
        status, _ = proxy.send_request(method=method, Origin=origin, Access_Control_Request_Method="PUT")
        assert status == (204 if method == "OPTIONS" else 200)
        names = ("Origin", "Methods", "Headers", "Credentials")
        return [proxy.answer.getheader(f"Access-Control-Allow-{name}") for name in names]

    assert cors_headers("OPTIONS", "https://a.example") == [
        "https://a.example",
        "PUT",
        "x-one, x-two",
        "true",
    ]
    assert cors_headers("GET", "https://x.y.b.example") == ["https://x.y.b.example", None, None, "true"]
    for denied_origin in ("http://a.example", "https://b.example", "https://a.example.evil"):
        assert cors_headers("OPTIONS", denied_origin) == [None] * 4 == cors_headers("GET", denied_origin)


def test_backend_weights_split_traffic_and_missing_backend_returns_500(proxy: Proxy) -> None:
    weighted = [
        {"name": name, "port": 80, "weight": weight} for name, weight in (("a", 6), ("b", 3), ("c", 0))
    ]
    outcome = proxy.serve(
        gateway(listener()),
        route("one", rule(*weighted), rule("nobody", path="/nobody"), rule(path="/none")),
    )
    counts = Counter(proxy.pod() for _ in range(300))
    assert set(counts) == {"a", "b"} and 140 < counts["a"] < 260
    assert proxy.pod("/nobody") == "500" == proxy.pod("/none")
    assert outcome.routes[0].parents[0][1]["ResolvedRefs"].reason == "BackendNotFound"


def test_session_persistence_keeps_client_on_same_pod(proxy: Proxy) -> None:
    permanent = {"cookieConfig": {"lifetimeType": "Permanent"}, "absoluteTimeout": "1h30m"}
    proxy.serve(
        gateway(listener()),
        route(
            "one",
            rule("all", sessionPersistence={}),
            rule("all", path="/named", sessionPersistence={"sessionName": "mine", **permanent}),
        ),
    )

    def cookie() -> str:
        return proxy.answer.getheader("Set-Cookie") or ""

    for path in ("/", "/named"):
        cookies = {proxy.pod(path): cookie().partition(";")[0] for _ in range(6)}
        assert set(cookies) == {"a", "b", "c"}
        for pod, pod_cookie in cookies.items():
            assert {proxy.pod(path, Cookie=pod_cookie) for _ in range(5)} == {pod}
            # Every four seconds, HAProxy renews the time after the first bar.
            assert cookie().partition("|")[0] in ("", pod_cookie.partition("|")[0])
    proxy.send_request("/")
    assert cookie().startswith("session-") and "Max-Age" not in cookie()
    proxy.send_request("/named")
    assert cookie().startswith("mine=") and "Max-Age=5400" in cookie()


def test_http_route_retry_policy_is_applied(proxy: Proxy) -> None:
    retry = {"codes": [500, 503], "attempts": 4}
    proxy.serve(gateway(listener()), route("one", rule("all"), rule("all", path="/again", retry=retry)))
    counts = {path: Counter(proxy.pod(path, X_Fail="a b") for _ in range(9)) for path in ("/", "/again")}
    assert counts == {"/": {"503": 6, "c": 3}, "/again": {"c": 9}}
    assert "503" in {proxy.pod("/again", method="POST", X_Fail="a b") for _ in range(9)}


def test_request_mirror_copies_requests_without_waiting(proxy: Proxy) -> None:
    def mirror(service: str, **fields: Any) -> Object:
        target = {"backendRef": {"name": service, "port": 80}, **fields}
        return {"type": "RequestMirror", "requestMirror": target}

    added = {"add": [{"name": "X-Add", "value": "two"}]}
    change = {"type": "RequestHeaderModifier", "requestHeaderModifier": added}
    redirect = {"type": "RequestRedirect", "requestRedirect": {"hostname": "new.example"}}
    outcome = proxy.serve(
        gateway(listener()),
        route(
            "one",
            rule("a", path="/all", filters=[change, mirror("b"), mirror("c")]),
            rule("a", path="/none", filters=[mirror("b", percent=0)]),
            rule("a", path="/some", filters=[mirror("c", fraction={"numerator": 1, "denominator": 2})]),
            rule(path="/moved", filters=[mirror("c"), redirect]),
            rule("a", path="/lost", filters=[mirror("nobody")]),
        ),
    )
    ((_, states),) = outcome.routes[0].parents
    assert states["ResolvedRefs"].reason == "BackendNotFound"
    received = {name: pod.received_requests for name, pod in proxy.pods.items()}
    assert proxy.pod("/lost") == "a" == proxy.pod("/none")
    assert proxy.pod("/all/x?y=z", x_add="one", kubeforge_backend="default_a_80", x_fail="b") == "a"
    assert proxy.pod("/all", method="PATCH", body=b"some") == "a"
    # Longer than what HAProxy holds at a time: it goes where it should, and nowhere else.
    assert proxy.pod("/all", method="POST", body=b"x" * 100_000) == "a"
    assert proxy.send_request("/moved")[0] == 302
    for name, count in (("b", 2), ("c", 3)):
        eventually(lambda name=name, count=count: len(received[name]) == count, f"copies for {name}")
    first, second = sorted(received["b"], key=lambda request: request.method)
    assert (first.method, first.path, first.headers["x-add"]) == ("GET", "/all/x?y=z", ["one", "two"])
    assert first.headers["host"] == ["h.example"] and first.headers["x-real-ip"] == ["127.0.0.1"]
    assert not any(name.startswith("kubeforge") for name in first.headers)
    assert (second.method, second.body) == ("PATCH", b"some")
    assert {len(request.body) for request in received["a"]} == {0, 4, 100_000}
    assert "/moved" in {request.path for request in received["c"]}
    for _ in range(100):
        proxy.pod("/some")
    eventually(lambda: 20 <= len(received["c"]) - 3 <= 80, "half of them")
