"""Snippets, error pages and body limits of ingress-nginx, in a real HAProxy."""

import contextlib
import http.client
import subprocess

import pytest

from control_plane.lib.gateway.nginx import options
from control_plane.lib.gateway.nginx.options import PREFIX
from tests.component.gateway.objects import ingress
from tests.component.gateway.proxy import has_filters


def serve_ingresses(proxy, *ingresses):
    plan = proxy.serve_ingresses_and_gateways(*ingresses)
    assert [error.message for error in plan.faults] == []


def received_headers(proxy, *arguments, **headers):
    status, _ = proxy.send_request(*arguments, **headers)
    assert status == 200
    return proxy.pods["a"].received_requests[-1].headers


def test_snippet_changes_request_headers(proxy):
    snippet = """
        # Linkerd's documentation has the first one.
        proxy_set_header l5d-dst-override $service_name.$namespace.svc.cluster.local:$service_port;
        proxy_set_header Origin "";
        proxy_set_header X-Old-Origin $http_origin;
        proxy_set_header X-Absent $http_x_absent;
        proxy_set_header X-User '$cookie_user "$request_method" %[src]';
        proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection "upgrade";
        proxy_http_version 1.1;
    """
    serve_ingresses(proxy, ingress("h.example", configuration_snippet=snippet))
    headers = received_headers(
        proxy, Origin="https://x", Cookie="user=ana", X_User="forged", X_Old_Origin="forged"
    )
    assert headers["l5d-dst-override"] == ["a.default.svc.cluster.local:80"]
    assert (headers["x-old-origin"], headers["x-user"]) == (["https://x"], ['ana "GET" %[src]'])
    assert not {"origin", "x-absent", "upgrade"} & headers.keys()


def test_snippet_changes_response_headers(proxy):
    snippet = """
        more_set_headers "X-Frame-Options: DENY" "X-Request-Id: $req_id";
        add_header Content-Security-Policy "default-src 'self'; img-src *";
        add_header X-Always yes always;
        add_header X-Old new; proxy_hide_header X-Old;
        more_clear_headers Server;
        if ($request_uri ~* \\.(js|css)) { add_header Cache-Control public; }
    """
    serve_ingresses(proxy, ingress("h.example", configuration_snippet=snippet))
    request_id = received_headers(proxy)["x-request-id"][0]
    headers = proxy.answer.headers
    assert (headers["X-Frame-Options"], headers["X-Request-Id"], len(request_id)) == ("DENY", request_id, 32)
    assert headers["Content-Security-Policy"] == "default-src 'self'; img-src *"
    assert (headers.get_all("X-Old"), headers["Server"], headers["Cache-Control"]) == (["new"], None, None)
    assert received_headers(proxy, "/a.JS", X_Request_ID="mine")["x-request-id"] == ["mine"]
    assert proxy.answer.headers["Cache-Control"] == "public"
    assert proxy.send_request(X_Fail="a")[0] == 503
    assert (proxy.answer.headers["X-Always"], proxy.answer.headers["Content-Security-Policy"]) == (
        "yes",
        None,
    )


def test_snippet_rewrites_and_redirects_in_order(proxy):
    snippet = r"""
        rewrite ^(/app)$ $1/ redirect;
        rewrite ^/old/(.*)$ https://new.example/$1? permanent;
        rewrite /api/(.*) /v2/$1?from=api break;
        if ($host ~ ^www\.(.+)$) { return 308 $scheme://$1$request_uri; }
        if ($request_method = 'POST') { add_header X-Why posted; return 204; }
        if ($http_x_device = "") { return 200 "no device\n"; }
    """
    serve_ingresses(
        proxy, *(ingress(host, configuration_snippet=snippet) for host in ("h.example", "www.h.example"))
    )
    assert proxy.send_request("/app?a=b") == (302, "/app/?a=b")
    assert proxy.send_request("/old/a%20b?a=b") == (301, "https://new.example/a%20b")
    assert proxy.send_request("/x/api/a%0D%0Ab?q")[1]["path"] == "/v2/a%0D%0Ab?from=api&q"
    assert proxy.send_request("/a?b", "www.h.example") == (308, "http://h.example/a?b")
    assert (proxy.send_request(method="POST")[0], proxy.answer.headers["X-Why"]) == (204, "posted")
    assert proxy.send_request("/other", X_Device="tv")[1]["path"] == "/other"
    with contextlib.closing(http.client.HTTPConnection("h.example")) as connection:
        connection.sock = proxy.dial(80)
        connection.request("GET", "/")
        assert connection.getresponse().read() == b"no device\n"


def test_server_snippet_protects_every_path_encoding_across_namespace(proxy):
    snippet = r"""
        location ~* /realms/[^/]+/metrics { return 403; }
        location /admin { deny all; }
        location ~ .*\.php$ { return 404; }
        location = /.well-known/carddav { return 301 $scheme://$host/dav; }
    """
    serve_ingresses(
        proxy,
        ingress("h.example", "/app", server_snippet=snippet),
        ingress("h.example", "/admin", "b"),
        ingress("h.example", "/realms", "b"),
        ingress("open.example"),
    )
    closed = ("/admin", "/%61dmin/x", "//admin", "/app/../admin", "/realms/a/METRICS", "/realms/a/%6detrics")
    assert {proxy.send_request(path)[0] for path in closed} == {403}
    assert proxy.send_request("/admin", "h.example.")[0] == 403
    assert proxy.send_request("/app/a%0Ab/x.php")[0] == 404
    assert proxy.send_request(f"/app/{'a' * 8000}%0A/x.php")[0] in (400, 404)
    assert proxy.send_request("/.well-known/carddav") == (301, "http://h.example/dav")
    assert [proxy.pod(path) for path in ("/app", "/realms/a", "/none")] == ["a", "b", "404"]
    assert proxy.pod("/admin", "open.example.:80") == "a"


@pytest.mark.parametrize("annotation", ["configuration_snippet", "server_snippet"])
def test_snippet_first_matching_allow_or_deny_rule_wins(proxy, annotation):
    rules = {
        "allowed": "allow 127.0.0.0/8; deny all;",
        "denied": "deny 127.0.0.1; allow all;",
        "other": "allow 192.0.2.1; deny all;",
    }
    serve_ingresses(proxy, *(ingress(host, **{annotation: snippet}) for host, snippet in rules.items()))
    assert [proxy.pod("/", host) for host in rules] == ["a", "403", "403"]


def test_custom_http_errors_come_from_the_default_backend(proxy):
    proxy.pods["b"].respond = lambda request: (int(request.headers["x-code"][0]), [("Content-Type", "a/b")])
    main = ingress("h.example", custom_http_errors="404, 503", default_backend="b")
    serve_ingresses(proxy, main, ingress("bare.example", custom_http_errors="503"))
    status, body = proxy.send_request("/x?y", X_Fail="a", Accept="text/html")
    assert (status, b'"pod": "b"' in body, proxy.answer.headers["Content-Type"]) == (503, True, "a/b")
    request = proxy.pods["b"].received_requests[-1]
    names = ("x-format", "x-original-uri", "x-namespace", "x-ingress-name", "x-service-name", "host")
    expected = ["text/html", "/x?y", "default", main["metadata"]["name"], "a", "h.example"]
    assert (request.path, [request.headers[name][0] for name in names]) == ("/", expected)
    assert proxy.pod() == "a"
    assert proxy.send_request("/", "bare.example", X_Fail="a") == (503, b"")


def test_default_backend_replaces_a_missing_service_and_keeps_access_restrictions(proxy):
    proxy.serve_ingresses_and_gateways(
        ingress("h.example", service="missing", default_backend="b"),
        ingress("closed.example", service="missing", default_backend="b", allowlist_source_range="192.0.2.1"),
        ingress("other.example", service="missing"),
    )
    assert proxy.pod() == "b"
    assert proxy.pods["b"].received_requests[-1].headers["x-code"] == ["503"]
    assert [proxy.pod("/", host) for host in ("closed.example", "other.example")] == ["403", "503"]


def test_body_size_limits_chunked_bodies(proxy):
    serve_ingresses(proxy, ingress("h.example", proxy_body_size="1k"))

    def upload(*sizes):
        head = b"POST / HTTP/1.1\r\nHost: h.example\r\nTransfer-Encoding: chunked\r\n\r\n"
        with proxy.dial(80) as connection:
            connection.sendall(head + b"".join(b"%x\r\n%s\r\n" % (size, b"x" * size) for size in (*sizes, 0)))
            return connection.recv(12)[9:]

    assert (upload(1000, 24), upload(1000, 25)) == (b"200", b"413" if has_filters() else b"200")
    sizes = [len(request.body) for request in proxy.pods["a"].received_requests]
    assert sizes == ([1024] if has_filters() else [1024, 1025])


def test_body_size_limits_http2_bodies_of_unknown_length(proxy):
    serve_ingresses(proxy, ingress("h.example", proxy_body_size="100k"))
    with proxy.dial(443) as connection:
        url = f"https://127.0.0.1:{connection.getpeername()[1]}/upload"

    def is_accepted(size):
        """curl reports no status if HAProxy resets the stream while it is still sending."""
        command = [
            "curl",
            "-skf",
            "--http2",
            "--noproxy",
            "*",
            "-X",
            "POST",
            "-T",
            "-",
            "-H",
            "Host: h.example",
        ]
        return not subprocess.run(
            [*command, url], input=b"x" * size, capture_output=True, check=False
        ).returncode

    assert (is_accepted(100 * 1024), is_accepted(100 * 1024 + 1)) == (True, not has_filters())
    sizes = [len(request.body) for request in proxy.pods["a"].received_requests]
    assert sizes == ([100 * 1024] if has_filters() else [100 * 1024, 100 * 1024 + 1])


def test_proxy_buffer_size_raises_the_limit_for_headers(proxy):
    proxy.pods["a"].respond = lambda _: (200, [("Set-Cookie", "x" * 7000)] * 12)
    serve_ingresses(proxy, ingress("h.example", proxy_buffer_size="256k"))
    assert proxy.pod() == "a"


def test_proxy_redirect_annotation_rewrites_location_header_prefix(proxy):
    proxy.pods["a"].respond = lambda _: (302, [("Location", "http://inner:8080/a?b")])
    serve_ingresses(
        proxy, ingress("h.example", proxy_redirect_from="http://inner:8080/", proxy_redirect_to="/app/")
    )
    assert proxy.send_request() == (302, "/app/a?b")


def test_location_that_only_tunes_responses_closes_only_its_own_paths(proxy):
    item = ingress(
        "h.example",
        server_snippet="location /static/ { expires 1y; }",
        configuration_snippet="client_max_body_size 10; add_header X-Cache $upstream_cache_status;",
    )
    (fault,) = proxy.serve_ingresses_and_gateways(item).faults
    assert fault.message.endswith("location /static/ (its paths get 404), add_header X-Cache")
    assert [proxy.pod(path) for path in ("/", "/static/a.css")] == ["a", "404"]
    assert proxy.pod(method="POST", body=b"x" * 11) == "413"


def test_variables_of_auth_request_set_in_an_auth_snippet_are_empty_in_the_sign_in_url():
    """Vouch Proxy documents these annotations."""
    annotations = {
        f"{PREFIX}auth-url": "https://sso.example/validate",
        f"{PREFIX}auth-signin": "https://sso.example/login?error=$failure&url=$request_uri",
        f"{PREFIX}auth-snippet": "auth_request_set $failure $upstream_http_x_failure;",
    }
    parsed, unread = options.parse(annotations, "default")
    assert not unread
    assert parsed.access.external.sign_in.startswith("https://sso.example/login?error=&url=$request_uri")
