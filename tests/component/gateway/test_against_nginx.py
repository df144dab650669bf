"""Generated requests, sent to HAProxy and to Debian's nginx: the gateway never serves what nginx refuses."""

import contextlib
import http.client
import itertools
import json
import random
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.component.gateway.proxy import Proxy
from tests.ports import free_port
from tests.support.gateways import gateway, ingress, listener, route, rule
from tests.support.waiting import eventually

CLOSED = {"allowlist_source_range": "192.0.2.1"}
MOVE = "rewrite ^/old/(.*)$ /$1 break;"
DENY = "location ~ ^/admin(/.*)?$ { deny all; }"
NEEDS_KEY = 'if ($http_x_key != "k") { return 403; }'
NESTED = "rewrite ^/(.*)$ /$1 break; location /admin { deny all; }"
OBJECTS = (
    ingress("open", "app.test", {"/": "a"}),
    ingress("admin", "app.test", {"/admin": "b"}, **CLOSED),
    ingress("closed", "closed.test", {"/": "b"}, server_alias="alias.test", **CLOSED),
    ingress("public", "public.test", {"/public": "a"}),
    ingress("split", "split.test", {"/": "a", "/admin": "b", "/public": "missing"}),
    ingress("regex-open", "regex.test", {"/": "a"}),
    ingress("regex", "regex.test", {"/admin(/.*)?$": "b"}, use_regex="true", **CLOSED),
    ingress("location", "location.test", {"/": "a"}, server_snippet=DENY),
    ingress("moved", "moved.test", {"/": "a"}, server_snippet=MOVE),
    ingress("moved-admin", "moved.test", {"/admin": "b"}, **CLOSED),
    ingress("moved-deny", "moved-deny.test", {"/": "a"}, server_snippet=MOVE + DENY),
    ingress("moved-key", "moved-key.test", {"/": "a"}, server_snippet=MOVE, configuration_snippet=NEEDS_KEY),
    ingress("moved-public", "moved-public.test", {"/public": "a"}, server_snippet=MOVE),
    ingress("nested", "nested.test", {"/": "a"}, configuration_snippet=NESTED),
    gateway(listener()),
    route("route", rule("a", path="/public"), rule("b", path="/public/admin"), hosts=("route.test",)),
    route(
        "pattern", rule("a"), rule("b", path="/admin.*", kind="RegularExpression"), hosts=("pattern.test",)
    ),
)


def prefix(path: str, body: str) -> str:
    """ingress-nginx writes two locations for a path of the type Prefix."""
    return f"location = {path} {{ {body} }} location {path}/ {{ {body} }}"


#: The same in nginx's terms. POD_A and POD_B stand for proxy_pass.
SERVERS = {
    "app.test": f"location / {{ POD_A }} {prefix('/admin', 'deny all;')}",
    "closed.test alias.test": "location / { deny all; }",
    "public.test": f"location / {{ return 404; }} {prefix('/public', 'POD_A')}",
    "split.test": f"location / {{ POD_A }} {prefix('/admin', 'POD_B')} {prefix('/public', 'return 503;')}",
    "regex.test": "location ~* ^/admin(/.*)?$ { deny all; } location / { POD_A }",
    "location.test": f"{DENY} location / {{ POD_A }}",
    "moved.test": f"{MOVE} location / {{ POD_A }} {prefix('/admin', 'deny all;')}",
    "moved-deny.test": f"{MOVE} {DENY} location / {{ POD_A }}",
    "moved-key.test": f"{MOVE} location / {{ {NEEDS_KEY} POD_A }}",
    "moved-public.test": f"{MOVE} location / {{ return 404; }} {prefix('/public', 'POD_A')}",
    "nested.test": f"location / {{ {NESTED} POD_A }}",
    "route.test": "location / { return 404; }"
    + prefix("/public", "POD_A")
    + prefix("/public/admin", "POD_B"),
    "pattern.test": "location / { POD_A } location /admin { POD_B }",
}
HOSTS = " ".join(SERVERS).split()
SEGMENTS = ("admin", "admin", "public", "public", "old", "x")
ODD_SEGMENTS = (
    "..",
    ".",
    "",
    "%2e%2E",
    ".%2e",
    "%00",
    "%zz",
    "%",
    "%0a",
    "%ff",
    "a b",
    "..;",
    "%252e",
    "ADMIN",
    "PUBLIC",
)
ODD_ENDS = ("/", "?x", "?/../admin", "#x", "/.", "/..", "%3f", "%23", ";x", "%0a", "%20", "\\")
ODD_HOSTS = (
    "{}.",
    "{}..",
    "{}:80",
    "{}.:80",
    "{}:",
    "{}:x",
    "{}:80,{}",
    "{},{}",
    "{}, {}",
    "x@{}",
    "{}/",
    ".{}",
    "",
)


def generate_request(rng: random.Random) -> str:
    """Returns a request in which each part is usually ordinary."""

    def sometimes(odd: tuple[str, ...], usual: str, chance: float = 0.15) -> str:
        return rng.choice(odd) if rng.random() < chance else usual

    # They differ, because HAProxy merges identical Host headers before any rule can see them.
    host, other = rng.sample(HOSTS, 2)
    target = "/"
    for number in range(rng.randint(1, 3)):
        segment = "".join(sometimes((f"%{ord(char):02x}",), char, 0.04) for char in rng.choice(SEGMENTS))
        target += sometimes(("//", "%2f", "%2F"), "/") * bool(number) + sometimes(ODD_SEGMENTS, segment, 0.2)
    target = sometimes((f"http://{host}", f"http://{other}", f"http://{host}?", "x", "/"), "") + target
    target += sometimes(ODD_ENDS, "")
    lines = [
        f"GET {target} HTTP/1.1",
        f"Host: {sometimes((*ODD_HOSTS, host.upper()), host).format(host, other)}",
    ]
    lines += filter(None, [sometimes((f"Host: {other}", "X-Key: k", "X_Key: k", "X.Key: k"), "")])
    return "\r\n".join((*lines, "Connection: close", "", ""))


def exchange(connection: socket.socket, request: str) -> dict[str, Any] | None:
    """Returns what the pod received, or None if the request was refused."""
    with connection, contextlib.closing(http.client.HTTPResponse(connection)) as response:
        connection.sendall(request.encode())
        response.begin()
        return json.loads(response.read()) if response.status == 200 else None


def get(proxy: Proxy, target: str, host: str, *headers: str) -> dict[str, Any] | None:
    lines = (f"GET {target} HTTP/1.1", f"Host: {host}", *headers, "Connection: close", "", "")
    return exchange(proxy.dial(80), "\r\n".join(lines))


@pytest.fixture
def nginx(proxy: Proxy, tmp_path: Path) -> Iterator[tuple[str, int]]:
    with running_nginx(proxy, tmp_path, SERVERS) as address:
        yield address


@contextlib.contextmanager
def running_nginx(proxy: Proxy, tmp_path: Path, bodies: dict[str, str]) -> Iterator[tuple[str, int]]:
    address = "127.0.0.1", free_port()
    servers = "".join(
        f"server {{ listen 127.0.0.1:{address[1]}; server_name {names}; {body} }}\n"
        for names, body in {"_": "return 404;", **bodies}.items()
    )
    for name, pod in proxy.pods.items():
        servers = servers.replace(f"POD_{name.upper()}", f"proxy_pass http://127.0.0.1:{pod.server_port};")
    directories = "".join(
        f"{name}_temp_path {tmp_path}/{name};"
        for name in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    )
    config = tmp_path / "nginx.conf"
    config.write_text(
        f"daemon off; master_process off; pid {tmp_path}/nginx.pid; events {{}}\n"
        f"http {{ access_log off; root {tmp_path}/none; {directories}\n{servers} }}"
    )
    with subprocess.Popen(["nginx", "-e", tmp_path / "nginx.log", "-c", config]) as process:
        try:
            eventually(
                lambda: socket.create_connection(address, 5).close() is None, "nginx", passing=(OSError,)
            )
            yield address
        finally:
            process.kill()


def test_gateway_serves_no_generated_request_that_nginx_refuses(proxy: Proxy, nginx: tuple[str, int]) -> None:
    assert [fault.reason for fault in proxy.serve_ingresses_and_gateways(*OBJECTS).faults] == [
        "ServiceNotFound"
    ]
    rng, served, differences = random.Random(1), 0, []
    for _ in range(3000):
        request = generate_request(rng)
        if (ours := exchange(proxy.dial(80), request)) is not None:
            served += 1
            theirs = exchange(socket.create_connection(nginx, 10), request)
            if theirs is None or theirs["pod"] != ours["pod"]:
                differences.append(request)
    assert differences == []
    assert served > 400


def test_host_is_forwarded_as_it_was_routed_and_the_path_as_it_was_sent(proxy: Proxy) -> None:
    proxy.serve_ingresses_and_gateways(*OBJECTS)
    for target in ("/a%2Fb//c%20d/~e:f", "/.well-known/..x", "/%C3%BC", f"/{'%20' * 2000}"):
        seen = get(proxy, target, "App.Test.:80")
        assert seen is not None and seen["path"] == target
        assert seen["headers"]["host"] == seen["headers"]["x-forwarded-host"] == "app.test:80"


def test_server_snippet_rewrite_is_applied_before_the_checks_of_the_path(proxy: Proxy) -> None:
    proxy.serve_ingresses_and_gateways(*OBJECTS)
    assert proxy.send_request("/old/page?x", "moved.test")[1]["path"] == "/page?x"
    assert proxy.send_request("/old/page", "moved-key.test", X_Key="k")[1]["path"] == "/page"
    assert {proxy.pod("/old/admin", f"moved{name}.test") for name in ("", "-deny", "-key")} == {"403"}


def test_rewrite_cannot_produce_a_parent_segment(proxy: Proxy) -> None:
    proxy.serve_ingresses_and_gateways(
        ingress("one", "h.example", {"/files(.*)": "a"}, rewrite_target="/public/$1")
    )
    assert [proxy.pod(path) for path in ("/filesx", "/files../admin", "/files%2e%2e/admin")] == [
        "a",
        "403",
        "403",
    ]


@pytest.mark.parametrize("host", ["snippet.test", "route.test"])
def test_no_spelling_of_a_replaced_header_reaches_the_pod(proxy: Proxy, host: str) -> None:
    change = {"set": [{"name": "X-Auth-User", "value": "guest"}]}
    proxy.serve_ingresses_and_gateways(
        ingress(
            "one", "snippet.test", {"/": "a"}, configuration_snippet="proxy_set_header X-Auth-User guest;"
        ),
        gateway(listener()),
        route("one", rule("a", filters=[{"type": "RequestHeaderModifier", "requestHeaderModifier": change}])),
    )
    assert get(proxy, "/", host, "X-Auth-User: forged") is not None
    for sign in "_!#$%&'*+.^`|~":
        seen = get(proxy, "/", host, f"X{sign}Auth-User: forged")
        assert seen is None or "forged" not in seen["headers"].values(), sign


def test_single_dot_segment_is_served_unless_it_hides_another_backend(proxy: Proxy) -> None:
    """APT asks a flat repository for such paths."""
    proxy.serve_ingresses_and_gateways(*OBJECTS)
    for host in ("app.test", "public.test", "regex.test", "route.test", "pattern.test"):
        assert proxy.send_request("/public/./InRelease", host)[1]["path"] == "/public/./InRelease"
    for host in ("app.test", "regex.test", "location.test", "moved.test", "pattern.test"):
        assert {proxy.pod(path, host) for path in ("/./admin", "/././/%2e/admin/.")} == {"403"}, host


def test_no_spelling_evades_the_regular_expression_of_a_route(proxy: Proxy) -> None:
    proxy.serve_ingresses_and_gateways(*OBJECTS)
    assert {proxy.pod(path, "pattern.test") for path in ("/%61dmin", "//admin", "/%61dmin/%0a/x")} == {"403"}
    assert [proxy.pod(path, "pattern.test") for path in ("/admin//a%2Fb", "/x//a%2Fb")] == ["b", "a"]


#: A server-snippet and a configuration-snippet for each host.
HARMLESS = {
    "cloud": (
        """rewrite ^/.well-known/webfinger /index.php/.well-known/webfinger last;
        rewrite ^/.well-known/host-meta /public.php?service=host-meta;
        location = /.well-known/caldav { return 301 https://$host/dav; }
        location = /robots.txt { allow all; log_not_found off; access_log off; }
        location ~ ^/(?:config|lib)/ { deny all; }""",
        "proxy_ssl_verify off; gzip on; gzip_types text/css; proxy_next_upstream error timeout;",
    ),
    "health": ("location /lib { access_log off; return 204; } location /a.css { internal; }", ""),
    "cache": ("expires 1h;", r"if ($uri ~* \.css$) { expires 1y; add_header Cache-Control public; }"),
    "internal": ("location /lib { return 301 https://h/secret; internal; }", ""),
    "uncached-path": ("", "expires 1h; if ($uri ~ ^/lib) { expires off; }"),
    "uncached-ingress": ("expires 1h;", "expires off;"),
    "late-expiry": ("", "set $time 1h; expires $time; if ($uri ~ ^/lib) { set $time -1; }"),
    "no-cache": ("", "expires -1;"),
    "methods": ("", "limit_except GET { deny all; }"),
    "cors": (
        "",
        """if ($http_origin ~ ^https://ok) { set $cors "true"; set $allowed $http_origin; }
        if ($request_method = POST) { set $cors "${cors}post"; }
        if ($cors = "truepost") { return 204; }
        add_header Access-Control-Allow-Origin $allowed always;""",
    ),
    "blocked": (
        """set $block 1;
        if ($http_origin = https://ok) { set $block 0; }
        if ($uri ~ ^/robots) { set $block 0; }
        if ($uri ~ ^/lib) { set $block 1; }
        if ($block) { return 403; }""",
        "",
    ),
}


def observe(connection: socket.socket, request: str) -> tuple[object, ...]:
    """Returns the status, the path that the pod received, and the headers that the snippets affect."""
    with connection, contextlib.closing(http.client.HTTPResponse(connection)) as response:
        connection.sendall(request.encode())
        response.begin()
        path = json.loads(response.read())["path"] if response.status == 200 else ""
        headers = map(response.getheader, ("Location", "Cache-Control", "Access-Control-Allow-Origin"))
        return response.status, path, bool(response.getheader("Expires")), *headers


def test_common_snippets_respond_as_in_nginx(proxy: Proxy, tmp_path: Path) -> None:
    items = (
        ingress(host, host, {"/": "a"}, server_snippet=server, configuration_snippet=location)
        for host, (server, location) in HARMLESS.items()
    )
    (warning,) = proxy.serve_ingresses_and_gateways(*items).faults
    assert warning.message.endswith("are ignored: gzip, gzip_types, proxy_next_upstream")
    bodies = {host: f"{server} location / {{ {rest} POD_A }}" for host, (server, rest) in HARMLESS.items()}
    well_known = [f"/.well-known/{name}" for name in ("webfinger?a=b", "host-meta?a=b", "caldav")]
    with running_nginx(proxy, tmp_path, bodies) as address:
        for host, method, path, origin in itertools.product(
            HARMLESS, ("GET", "POST"), ("/", "/a.css", "/lib/x", "/robots.txt", *well_known), ("ok", "no")
        ):
            request = (
                f"{method} {path} HTTP/1.1\r\nHost: {host}\r\nOrigin: https://{origin}\r\n"
                "Content-Length: 0\r\nConnection: close\r\n\r\n"
            )
            theirs = observe(socket.create_connection(address, 10), request)
            assert observe(proxy.dial(80), request) == theirs, request


@pytest.mark.parametrize(
    ("server", "location"),
    [
        ("rewrite ^/a /admin; if ($uri ~ ^/admin) { return 403; }", ""),
        ("", "set $role guest; rewrite ^/a /b break; set $role admin; proxy_set_header X-Role $role;"),
        ("", "if ($arg_a) { rewrite ^/a /b break; } set $role admin; proxy_set_header X-Role $role;"),
        ('if ($uri ~ ^/b) { set $role admin; } rewrite ^/a /b; more_set_input_headers "X-Role: $role";', ""),
        ("set $block 1;", "if ($arg_key = k) { set $block 0; } if ($block) { return 403; }"),
    ],
)
def test_snippet_whose_restriction_depends_on_an_unsupported_step_fails_closed(
    proxy: Proxy, server: str, location: str
) -> None:
    item = ingress("one", "h.example", {"/": "a"}, server_snippet=server, configuration_snippet=location)
    assert "403" in proxy.serve_ingresses_and_gateways(item).faults[0].message
    assert proxy.pod("/a") == "403"
