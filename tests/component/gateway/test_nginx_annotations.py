"""The annotations of ingress-nginx, with a real API server, gateway and HAProxy."""

import base64
import contextlib
import http.client
import itertools
import json
import socket
import ssl
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

import pytest

from control_plane.lib.gateway.ingress import CONTROLLER
from control_plane.lib.gateway.nginx.options import PREFIX
from tests.component.cluster_dns.name_server import name_server
from tests.component.gateway.answering import EchoPod, ReceivedRequest
from tests.component.gateway.ingress_environment import NODE_ADDRESS, IngressEnvironment, ingress_path
from tests.support.waiting import eventually

OTHER_CLIENT = "10.93.0.39"
SECRETS = "/api/v1/namespaces/default/secrets"


class Reply(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    seen: dict[str, Any]
    """What the pod received."""


class Gateway:
    """Serves the class `nginx`. The Services `a`, `b` and `auth` have one pod, and `both` has two."""

    def __init__(self, ingress_env: IngressEnvironment) -> None:
        self.ingress_env = ingress_env
        self._name_counter = itertools.count()
        self.pods = {name: ingress_env.pod(name) for name in ("a", "b", "auth")}
        for name, pod in self.pods.items():
            ingress_env.create_service(name, pod)
        ingress_env.create_service("both", self.pods["a"], self.pods["b"])
        self.pods["auth"].respond = _authenticate
        metadata = {"name": "kubeforge-nginx", "annotations": {"kubeforge.io/also-serves": "nginx"}}
        body = {"metadata": metadata, "spec": {"controller": "kubeforge.io/gateway"}}
        assert ingress_env.admin.post("/apis/networking.k8s.io/v1/ingressclasses", body).status == 201

    def add(
        self, host: str, path: str = "/", service: str = "a", *, tls: bool = False, **annotations: str
    ) -> str:
        name = f"ingress-{next(self._name_counter)}"
        rules = [{"host": host, "http": {"paths": [ingress_path(service, path, "ImplementationSpecific")]}}]
        spec = {"ingressClassName": "nginx", "rules": rules, "tls": [{"hosts": [host]}] if tls else []}
        self.ingress_env.create_ingress(
            name, spec, **{PREFIX + key.replace("_", "-"): value for key, value in annotations.items()}
        )
        return name

    def settle(self) -> None:
        """Waits until HAProxy serves all Ingresses so far, and its previous process has stopped listening."""
        host = f"marker-{next(self._name_counter)}"
        self.add(host)
        eventually(lambda: all(self.get(host).status == 200 for _ in range(20)), host, passing=(OSError,))
        assert "not served" not in self.ingress_env.log("gateway"), self.ingress_env.log("gateway")

    def get(
        self,
        host: str,
        path: str = "/",
        *,
        method: str = "GET",
        source: str = NODE_ADDRESS,
        body: bytes | None = None,
        **headers: str,
    ) -> Reply:
        with contextlib.closing(http.client.HTTPConnection(host)) as connection:
            connection.sock = self.ingress_env.space.call(
                lambda: socket.create_connection((NODE_ADDRESS, 80), 30, (source, 0))
            )
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            content = response.read()
        return Reply(response.status, response.headers, json.loads(content) if content[:1] == b"{" else {})

    def redirect(self, host: str, path: str = "/") -> tuple[int, str | None]:
        reply = self.get(host, path)
        return reply.status, reply.headers["Location"]


def _authenticate(request: ReceivedRequest) -> tuple[int, list[tuple[str, str]]]:
    headers = [
        ("X-User", "ana"),
        ("Set-Cookie", "a=1"),
        ("Set-Cookie", "b=2"),
        ("WWW-Authenticate", "Bearer"),
    ]
    return int(request.headers.get("verdict", ["401"])[0]), headers


def _basic_auth_header(credentials: str) -> str:
    return f"Basic {base64.b64encode(credentials.encode()).decode()}"


@pytest.fixture(scope="module")
def gateway(ingress_env: IngressEnvironment) -> Iterator[Gateway]:
    fixture = Gateway(ingress_env)
    with contextlib.ExitStack() as stack:
        ingress_env.space.call(
            lambda: stack.enter_context(name_server(fixture.pods["auth"].address, port=53))
        )
        yield fixture


def test_nginx_redirect_annotations_redirect_requests(gateway: Gateway) -> None:
    gateway.add("moved", permanent_redirect="https://new.example$request_uri")
    gateway.add("away", temporal_redirect="https://new.example/x$is_args$args", temporal_redirect_code="307")
    gateway.add("forced", force_ssl_redirect="true")
    gateway.add("secure", tls=True)
    gateway.add("secure", "/plain", ssl_redirect="false")
    gateway.add("shop.example", app_root="/app", from_to_www_redirect="true", server_alias="store.example")
    gateway.settle()
    assert gateway.redirect("moved", "/a%20b?c=d") == (301, "https://new.example/a%20b?c=d")
    assert gateway.redirect("away") == (307, "https://new.example/x")
    assert gateway.redirect("away", "/?a=b") == (307, "https://new.example/x?a=b")
    assert gateway.redirect("forced", "/a/?b") == (308, "https://forced/a/?b")
    assert [gateway.get("secure", path).status for path in ("/", "/plain", "/plainer")] == [308, 200, 200]
    assert gateway.redirect("shop.example") == (302, "http://shop.example/app")
    assert gateway.redirect("www.shop.example", "/x?y") == (308, "http://shop.example/x?y")
    assert gateway.get("store.example", "/app").status == 200


def test_nginx_rewrite_target_and_regex_paths_rewrite_requests(gateway: Gateway) -> None:
    gateway.add("api", "/v1(/|$)(.*)", rewrite_target="/$2", x_forwarded_prefix="/v1", upstream_vhost="inner")
    gateway.add("api", "/user/([0-9]+)$", rewrite_target="/show?id=$1")
    gateway.add("api", "/bare(/.*)?", rewrite_target="$1?")
    gateway.add("api", "/old/(.*)", rewrite_target="https://new.example/$1")
    gateway.add("api", "/v1/(?!x)[a-z]+/longer", "b")
    gateway.add("api", "/", "b")
    gateway.settle()
    expected = {
        "/v1": "a /",
        "/V1/x/a%20b:c?q=1": "a /x/a%20b:c?q=1",
        "/%761/x/a%20b%3F": "a /x/a%20b%3F",
        "/v10": "b /v10",
        "/v1/y/longer": "b /v1/y/longer",
        "/v1/x/longer": "a /x/longer",
        "/user/7?a=b": "a /show?id=7&a=b",
        "/bare": "a /",
        "/bare/x?dropped": "a /x",
    }
    assert {path: "{pod} {path}".format(**gateway.get("api", path).seen) for path in expected} == expected
    headers = gateway.get("api", "/v1").seen["headers"]
    assert (headers["host"], headers["x-forwarded-prefix"]) == ("inner", "/v1")
    assert gateway.redirect("api", "/old/x?y") == (302, "https://new.example/x?y")


def test_nginx_source_ranges_apply_to_every_path_encoding(gateway: Gateway) -> None:
    for host, path, regex in (
        ("literal", "/admin", "false"),
        ("regex", "/adm[i]n", "true"),
        ("umlaut", "/ü", "false"),
    ):
        gateway.add(host, path, use_regex=regex, whitelist_source_range=f"2001:db8::/32,\n {OTHER_CLIENT}")
        gateway.add(host)
    gateway.add("regex", "/(x+x+)+y|/x+z", use_regex="true", whitelist_source_range=OTHER_CLIENT)
    gateway.add("denied", allowlist_source_range="10.93.0.7/24", denylist_source_range=NODE_ADDRESS)
    gateway.add("only-ipv6", allowlist_source_range="::/0")
    gateway.settle()
    for host in ("literal", "regex", "denied"):
        assert gateway.get(host, "/admin", source=OTHER_CLIENT).status == 200
        for path in ("/admin", "/admin.php", "/%61dmin", "//admin", "/x/%2e%2e/admin", "/%00/../admin"):
            assert gateway.get(host, path, **{"X-Forwarded-For": OTHER_CLIENT}).status == 403, (host, path)
    assert [gateway.get("umlaut", path).status for path in ("/", "/%C3%BC", "/%c3%bc")] == [200, 403, 403]
    assert gateway.get("regex", f"/{'x' * 60}z").status in (400, 403)
    assert gateway.get("only-ipv6").status == 403


def test_nginx_basic_auth_follows_secret_changes(gateway: Gateway) -> None:
    def passwords(password: str) -> dict[str, Any]:
        hashed = subprocess.check_output(["openssl", "passwd", "-apr1", password], text=True)
        return {"metadata": {"name": "users"}, "stringData": {"auth": f"ana:{hashed}"}}

    def status(credentials: str) -> int:
        return gateway.get("basic", Authorization=_basic_auth_header(credentials)).status

    name = gateway.add("basic", auth_type="basic", auth_secret="users", auth_realm='Our "realm" %[src] #')
    gateway.add(
        "either",
        auth_type="basic",
        auth_secret="default/users",
        satisfy="any",
        whitelist_source_range=OTHER_CLIENT,
    )
    gateway.settle()
    assert status("ana:first") == 403
    eventually(lambda: "SecretNotFound" in gateway.ingress_env.events(name), "an Event")
    assert gateway.ingress_env.admin.post(SECRETS, passwords("first")).status == 201
    eventually(lambda: status("ana:first") == 200, "the password is accepted")
    gateway.settle()
    assert gateway.get("basic").headers["WWW-Authenticate"] == r'Basic realm="Our \"realm\" %[src] #"'
    assert [status(attempt) for attempt in ("ana:wrong", "bob:first", "ana", "")] == [401] * 4
    assert (
        "authorization"
        not in gateway.get("basic", Authorization=_basic_auth_header("ana:first")).seen["headers"]
    )
    assert [gateway.get("either", source=address).status for address in (NODE_ADDRESS, OTHER_CLIENT)] == [
        401,
        200,
    ]

    gateway.ingress_env.gateway.terminate()
    gateway.ingress_env.gateway.wait(60)
    try:
        assert (status("ana:first"), status("ana:wrong")) == (200, 503)
    finally:
        gateway.ingress_env.gateway = gateway.ingress_env.start_gateway()
    assert gateway.ingress_env.admin.merge_patch(f"{SECRETS}/users", passwords("second")).status == 200
    eventually(lambda: (status("ana:first"), status("ana:second")) == (401, 200), "the new password")


def test_nginx_auth_url_delegates_to_external_auth_service(gateway: Gateway) -> None:
    url = "http://auth.default.svc.cluster.local:8080/check?host=$host"
    gateway.add(
        "sso", "/app/(.*)", auth_url=url, auth_response_headers="X-User, X-Groups", rewrite_target="/$1"
    )
    gateway.add("login", auth_url="http://$host:8080", auth_signin="https://$host/start", auth_method="POST")
    gateway.settle()
    forged = {
        "X-User": "root",
        "X-Groups": "admins",
        "X_Groups": "admins",
        "Kubeforge-Backend": "default_a_80",
    }
    reply = gateway.get("sso", "/app/x?y=1", method="POST", body=b"data" * 50_000, Verdict="202", **forged)
    assert (reply.status, reply.headers.get_all("Set-Cookie")) == (200, ["a=1", "b=2"])
    assert reply.seen["headers"]["x-user"] == "ana" and "admins" not in reply.seen["headers"].values()
    assert len(gateway.pods["a"].received_requests[-1].body) == 200_000
    auth_request = gateway.pods["auth"].received_requests[-1]
    assert (auth_request.method, auth_request.path, auth_request.body) == ("GET", "/check?host=sso", b"")
    assert auth_request.headers["x-original-url"] + auth_request.headers["x-original-method"] == [
        "http://sso/app/x?y=1",
        "POST",
    ]
    verdicts = {"200": 200, "401": 401, "403": 403, "302": 500, "404": 500}
    with ThreadPoolExecutor(10) as pool:
        statuses = pool.map(
            lambda verdict: gateway.get("sso", "/app/", Verdict=verdict, **forged).status, [*verdicts] * 20
        )
        assert list(statuses) == [*verdicts.values()] * 20
    assert gateway.get("sso", "/app/").headers["WWW-Authenticate"] == "Bearer"
    assert gateway.redirect("login", "/a?b=c") == (302, "https://login/start?rd=http://login%2Fa%3Fb%3Dc")
    assert gateway.pods["auth"].received_requests[-1].method == "POST"


def test_unusable_external_auth_service_fails_closed(gateway: Gateway) -> None:
    with gateway.ingress_env.space.call(lambda: EchoPod("local", ("127.0.0.1", 0))) as local:
        threading.Thread(target=local.serve_forever, args=(0.02,), daemon=True).start()
        gateway.add("loopback", auth_url=f"http://127.0.0.1:{local.server_port}/")
        gateway.add("down", auth_url=f"http://{OTHER_CLIENT}:8080/")
        gateway.add("recursive", auth_url="http://$host/")  # HAProxy also listens on the resolved address
        gateway.add("*.wild", auth_url="http://$host:8080/")
        gateway.settle()
        statuses = [
            gateway.get(host, Verdict="200").status for host in ("loopback", "down", "recursive", "a.wild")
        ]
        local.shutdown()
    assert (statuses, local.received_requests) == ([500, 500, 500, 403], [])


def test_nginx_rate_limits_apply_per_client(gateway: Gateway) -> None:
    gateway.add("rpm", limit_rpm="1", limit_whitelist=OTHER_CLIENT)
    gateway.add("rps", limit_rps="1", limit_burst_multiplier="2")
    gateway.settle()
    assert [gateway.get("rpm").status for _ in range(8)] == [200] * 6 + [503] * 2
    assert {gateway.get("rpm", source=OTHER_CLIENT).status for _ in range(8)} == {200}
    assert gateway.get("rpm", source="10.93.0.38").status == 200
    assert 503 in {gateway.get("rps").status for _ in range(30)}
    eventually(lambda: gateway.get("rps").status == 200, "rejected requests do not count")


def test_nginx_connection_limit_returns_503_and_timeout_504(gateway: Gateway) -> None:
    slow, released = gateway.ingress_env.pod("slow"), threading.Event()
    slow.respond = lambda _: (200 if released.wait(60) else 500, [])
    gateway.ingress_env.create_service("slow", slow)
    gateway.add("single", service="slow", limit_connections="1", proxy_read_timeout="999999999")
    gateway.add("impatient", service="slow", proxy_read_timeout="1", proxy_connect_timeout="10")
    gateway.settle()
    with ThreadPoolExecutor(1) as pool:
        first = pool.submit(gateway.get, "single")
        eventually(lambda: slow.received_requests, "the first request")
        statuses = gateway.get("single").status, gateway.get("impatient").status
        released.set()
        assert (*statuses, first.result().status) == (503, 504, 200)


def test_nginx_body_and_header_size_limits_apply(gateway: Gateway) -> None:
    large_header_pod = gateway.ingress_env.pod("large")
    large_header_pod.respond = lambda _: (200, [("Set-Cookie", "x" * 7000)] * 4)
    gateway.ingress_env.create_service("large", large_header_pod)
    gateway.add("sizes", service="large", proxy_body_size="1k", proxy_buffer_size="32k")
    gateway.settle()
    assert [gateway.get("sizes", method="POST", body=b"x" * size).status for size in (1024, 1025)] == [
        200,
        413,
    ]
    assert gateway.get("sizes", **dict.fromkeys("ABCD", "x" * 7000)).status == 200


def test_nginx_backend_protocol_supports_https_and_grpc(gateway: Gateway) -> None:
    ingress_env = gateway.ingress_env
    pair = ingress_env.server.authority.issue("pod", usage="server", names=("pod",))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*pair)
    secure = ingress_env.pod("https", context=context)
    ingress_env.create_service("https", secure)
    ingress_env.create_service("grpc", ingress_env.start_http2_pod("grpc"))
    ingress_env.create_service("grpcs", ingress_env.start_http2_pod("grpcs", pair=pair))
    for name in ("https", "grpc", "grpcs"):
        gateway.add(name, service=name, backend_protocol=name.upper())
    gateway.add("https-auth", auth_url=f"https://{secure.address}:8080/check")
    gateway.settle()
    assert gateway.get("https").seen["pod"] == "https"
    assert [gateway.get(host).headers["grpc-status"] for host in ("grpc", "grpcs")] == ["0", "0"]
    assert (gateway.get("https-auth").status, secure.received_requests[-1].path) == (200, "/check")


def test_nginx_cors_annotations_allow_only_listed_origins(gateway: Gateway) -> None:
    gateway.add("open", enable_cors="true")
    gateway.add("typo", enable_cors="true", cors_allow_origin="app.example")
    origins = "https://*.app.example, http://localhost:3000"
    gateway.add(
        "cors",
        enable_cors="true",
        cors_allow_origin=origins,
        cors_allow_methods="PUT",
        auth_url="http://auth:8080",
    )
    gateway.settle()
    allow = "Access-Control-Allow-Origin"
    assert [gateway.get(host, Origin="https://x").headers[allow] for host in ("open", "typo")] == ["*", None]
    for method, status in (("OPTIONS", 204), ("GET", 401)):
        reply = gateway.get("cors", method=method, Origin="https://a.app.example")
        assert (reply.status, reply.headers[allow]) == (status, "https://a.app.example")
        assert reply.headers["Access-Control-Allow-Methods"] == "PUT"
    for origin in ("https://a.b.app.example", "https://a.app.example.org", "https://a.appxexample"):
        assert allow not in gateway.get("cors", Origin=origin).headers


def test_cookie_affinity_keeps_same_pod_and_canary_choice(gateway: Gateway) -> None:
    gateway.add(
        "sticky", "/app", "both", affinity="cookie", session_cookie_name="route", session_cookie_max_age="60"
    )
    gateway.add("split", "/app", affinity="cookie")
    gateway.add("split", "/app", "b", canary="true", canary_weight="50")
    gateway.settle()
    assert gateway.get("sticky", "/app").headers["Set-Cookie"].split("; ")[1:] == [
        "Path=/app",
        "HttpOnly",
        "Max-Age=60",
    ]
    for host in ("sticky", "split"):
        replies = {reply.seen["pod"]: reply for reply in (gateway.get(host, "/app") for _ in range(40))}
        assert replies.keys() == {"a", "b"}
        for pod, reply in replies.items():
            cookies = "; ".join(
                header.partition(";")[0] for header in reply.headers.get_all("Set-Cookie", [])
            )
            assert {gateway.get(host, "/app", Cookie=cookies).seen["pod"] for _ in range(12)} == {pod}


def test_canary_precedence_is_header_then_cookie_then_weight(gateway: Gateway) -> None:
    rules = {
        "all": {"canary_by_cookie": "beta", "canary_weight": "100"},
        "value": {"canary_by_header_value": "a, b"},
        "pattern": {"canary_by_header_pattern": "^v[0-9] x$"},
    }
    for host, canary_annotations in rules.items():
        gateway.add(host, service="b", canary="true", canary_by_header="Beta", **canary_annotations)
        gateway.add(host, denylist_source_range=OTHER_CLIENT)
    gateway.add("empty")
    gateway.add("empty", service="missing", canary="true", canary_weight="100")
    gateway.settle()
    for host, headers, pod in (
        ("all", {}, "b"),
        ("all", {"Beta": "never"}, "a"),
        ("all", {"Beta": "other", "Cookie": "beta=never"}, "a"),
        ("all", {"Beta": "always", "Cookie": "beta=never"}, "b"),
        ("value", {"Beta": "a, b"}, "b"),
        ("value", {"Beta": "always"}, "a"),
        ("pattern", {"Beta": "v2 x"}, "b"),
        ("pattern", {"Beta": "av2 x"}, "a"),
        ("empty", {}, "a"),
    ):
        assert gateway.get(host, **headers).seen["pod"] == pod, (host, headers)
    assert gateway.get("all", source=OTHER_CLIENT).status == 403


def test_unsupported_snippet_fails_closed_and_annotation_text_is_escaped(gateway: Gateway) -> None:
    text = "/%[src]'\"\\#{}),"
    name = gateway.add("snippet", configuration_snippet="alias /etc/;")
    gateway.add("text", permanent_redirect=text)
    gateway.add("text", "/broken(", use_regex="true")
    gateway.settle()
    assert (gateway.get("snippet").status, gateway.redirect("text")) == (403, (301, text))
    eventually(lambda: "UnsupportedAccessRestriction" in gateway.ingress_env.events(name), "an Event")


def test_documented_authelia_authentik_and_oauth2_proxy_annotations_work(gateway: Gateway) -> None:
    url = "http://auth.default.svc.cluster.local:8080/check"
    gateway.add(
        "authelia",
        auth_url=url,
        auth_method="GET",
        auth_signin="https://auth.example?rm=$request_method",
        auth_snippet="proxy_set_header X-Forwarded-Method $request_method;",
    )
    gateway.add("authentik", auth_url=url, auth_snippet="proxy_set_header X-Forwarded-Host $http_host;\n")
    snippet = "proxy_set_header X-Name $user; auth_request_set $user $upstream_http_x_user;"
    gateway.add("oauth2", auth_url=url, configuration_snippet=snippet, proxy_body_size="1k")
    gateway.settle()
    assert gateway.redirect("authelia") == (302, "https://auth.example?rm=GET&rd=http://authelia%2F")
    assert (
        gateway.get("authelia", method="POST", Verdict="200", **{"X-Forwarded-Method": "GET"}).status == 200
    )
    assert gateway.pods["auth"].received_requests[-1].headers["x-forwarded-method"] == ["POST"]
    assert gateway.get("authentik", Verdict="200").status == 200
    assert gateway.pods["auth"].received_requests[-1].headers["x-forwarded-host"] == ["authentik"]
    reply = gateway.get("oauth2", method="POST", body=iter([b"chunk"]), Verdict="200", **{"X-Name": "root"})
    assert reply.seen["headers"]["x-name"] == "ana"


def test_external_name_backend_cannot_reach_node_loopback(gateway: Gateway) -> None:
    port = {"name": "web", "port": 80, "targetPort": 8080}
    for name, target in (("outside", "auth.example.org."), ("own-node", "127.0.0.1")):
        spec = {"type": "ExternalName", "externalName": target, "ports": [port]}
        body = {"metadata": {"name": name}, "spec": spec}
        assert gateway.ingress_env.admin.post("/api/v1/namespaces/default/services", body).status == 201
        gateway.add(name, service=name)
    gateway.settle()
    assert gateway.get("outside", Verdict="200").seen["pod"] == "auth"
    assert gateway.get("own-node").status == 502


def test_extra_ingress_classes_and_default_certificate_are_served(gateway: Gateway) -> None:
    ingress_env = gateway.ingress_env
    ingress_env.secret(
        "wildcard", *ingress_env.server.authority.issue("wildcard", usage="server", names=("*.home.example",))
    )
    annotations = {
        "kubeforge.io/also-serves": "internal",
        "kubeforge.io/default-certificate": "default/wildcard",
    }
    body = {"metadata": {"name": "more", "annotations": annotations}, "spec": {"controller": CONTROLLER}}
    assert ingress_env.admin.post("/apis/networking.k8s.io/v1/ingressclasses", body).status == 201
    rules = [{"host": "a.home.example", "http": {"paths": [ingress_path("a", "/", "Prefix")]}}]
    ingress_env.create_ingress(
        "internal", {"ingressClassName": "internal", "rules": rules, "tls": [{"hosts": ["a.home.example"]}]}
    )
    ingress_env.wait_for_response_from("a.home.example", "/", "a", secure=True)
    assert gateway.redirect("a.home.example") == (308, "https://a.home.example/")
