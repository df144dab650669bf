"""ingress-nginx annotations: isolation between tenants, failing closed, and password hashes."""

import base64
import hashlib
import subprocess

import bcrypt
import pytest

from control_plane.api.meta import Object, ObjectKey
from control_plane.lib.gateway import ingress, ingress_selection, limits
from control_plane.lib.gateway.model import Endpoint
from control_plane.lib.gateway.nginx import htpasswd
from control_plane.lib.gateway.nginx.options import PREFIX
from control_plane.node.gateway import haproxy_config
from tests.unit.control_plane.lib.gateway.ingresses import (
    ingress_path,
    ingress_rule,
    make_ingress,
    plan_ingresses,
    routes_by_host,
)

SECRETS = {ObjectKey("default", "users"): {"data": {"auth": base64.b64encode(b"ana:{PLAIN}x").decode()}}}
#: Every annotation whose value is not a number, a boolean or a fixed choice.
TEXTS = {
    **dict.fromkeys(("auth-url", "auth-signin", "cors-allow-origin", "permanent-redirect"), "http://a"),
    **dict.fromkeys(("app-root", "rewrite-target", "x-forwarded-prefix", "session-cookie-path"), "/a"),
    **dict.fromkeys(("auth-realm", "auth-response-headers", "auth-request-redirect", "upstream-vhost"), "a"),
    **dict.fromkeys(("auth-signin-redirect-param", "session-cookie-name", "session-cookie-domain"), "a"),
    **dict.fromkeys(("cors-allow-methods", "cors-allow-headers", "cors-expose-headers", "server-alias"), "a"),
    **dict.fromkeys(("allowlist-source-range", "denylist-source-range", "limit-allowlist"), "fe80::1"),
    **dict.fromkeys(("canary-by-header", "canary-by-cookie", "canary-by-header-pattern"), "a"),
    "canary-by-header-value": "",
    "auth-secret": "users",
}


def annotated_ingress(name: str, path: str = "/", namespace: str = "default", **annotations: str) -> Object:
    spec = {"rules": [ingress_rule("h.example", ingress_path("a", path, "ImplementationSpecific"))]}
    obj = make_ingress(
        name, spec, **{PREFIX + key.replace("_", "-"): value for key, value in annotations.items()}
    )
    obj["metadata"]["namespace"] = namespace
    return obj


@pytest.mark.parametrize("name", TEXTS)
def test_nginx_annotations_cannot_inject_haproxy_syntax(name: str) -> None:
    for sign in (" ", "\n", "\t", '"', "'", "\\", "#", "%[", ")", "}", "${", "/ ", "ü"):
        values = TEXTS | {name: f"{TEXTS[name]}{sign}zq{sign}zq"}
        values |= {"auth-type": "basic", "enable-cors": "true", "affinity": "cookie", "limit-rps": "1"}
        plan = plan_ingresses(
            annotated_ingress("main", **values),
            annotated_ingress("next", canary="true", **values),
            secrets=SECRETS,
        )
        rendered = haproxy_config.render(
            plan, haproxy_config.assign_server_slots({}, plan.backends), haproxy_config.Settings(), b""
        )
        assert f"{sign}zq".encode() not in rendered.contents[haproxy_config.CONFIG]
        assert "Refused" not in {problem.reason for problem in plan.faults}


def test_canary_and_regex_annotations_cannot_affect_paths_of_other_namespace() -> None:
    plan = plan_ingresses(
        annotated_ingress("main", "/a.b"),
        annotated_ingress("canary", "/a.b", "other", canary="true", canary_weight="100"),
        annotated_ingress("root", "/own", "other", app_root="/own", use_regex="true"),
    )
    assert not plan.canaries
    assert [(route.path, route.pattern) for route in plan.sites[0].routes] == [
        ("/a.b/", ""),
        ("/own", "/own"),
    ]
    assert [problem.about["metadata"]["name"] for problem in plan.faults if problem.reason == "Conflict"] == [
        "root",
        "canary",
    ]


def test_auth_secret_of_another_namespace_is_not_read() -> None:
    foreign = annotated_ingress("one", namespace="other", auth_type="basic", auth_secret="default/users")
    assert ingress_selection.referenced_secrets(foreign) == []
    assert routes_by_host(plan_ingresses(foreign, secrets=SECRETS)) == {"h.example": ["/ _forbidden"]}


def test_canary_ingress_with_own_source_range_is_dropped() -> None:
    canary = annotated_ingress("next", canary="true", canary_weight="50", allowlist_source_range="192.0.2.1")
    plan = plan_ingresses(annotated_ingress("main"), canary)
    assert (plan.canaries, [problem.reason for problem in plan.faults]) == (
        (),
        ["UnsupportedAccessRestriction"],
    )


@pytest.mark.parametrize(
    ("path", "prefix"), [(r"/admins?/(a)\1", "/admin"), ("/a/[:alpha:]", "/a/"), ("/a|/(?<=b)", "/")]
)
def test_unsupported_regex_with_access_restriction_blocks_its_prefix(path: str, prefix: str) -> None:
    (site,) = plan_ingresses(
        annotated_ingress("one", path, use_regex="true", allowlist_source_range="192.0.2.1")
    ).sites
    assert [(route.pattern, route.backend) for route in site.routes] == [(prefix, "_forbidden")]


def test_too_many_annotated_paths_fail_closed() -> None:
    large = annotated_ingress("one", allowlist_source_range="192.0.2.1")
    large["spec"]["rules"] = [
        ingress_rule(
            "h.example", *(ingress_path("a", f"/{number}") for number in range(limits.ANNOTATED_PATHS + 1))
        )
    ]
    assert [backend.name for backend in plan_ingresses(large).backends] == ["_forbidden"]


def test_acme_challenges_need_no_password_and_no_https() -> None:
    solver = annotated_ingress(
        "one", "/.well-known/acme-challenge/x", auth_url="http://a", whitelist_source_range="0.0.0.0/0,::/0"
    )
    plan = plan_ingresses(solver)
    assert (plan.faults, plan.backends[-1].lines, plan.backends[-1].allows_http) == ((), (), True)


@pytest.mark.parametrize("password", ["a", "sixteen-letters!", "pässword: " * 5])
def test_htpasswd_verifies_openssl_hashes(password: str) -> None:
    hashes = [
        subprocess.check_output(["openssl", "passwd", flag, password]) for flag in ("-apr1", "-1", "-5", "-6")
    ]
    for scheme, salt in ((b"{SHA}", b""), (b"{SSHA}", b"salt")):
        hashes.append(scheme + base64.b64encode(hashlib.sha1(password.encode() + salt).digest() + salt))
    data = {str(number): base64.b64encode(digest).decode() for number, digest in enumerate(hashes)}
    users, unusable = htpasswd.read(data, is_map=True)
    assert not unusable
    for hashed in users.values():
        assert [htpasswd.verify_password(password.encode() + end, hashed) for end in (b"", b"x", b"\0")] == [
            True,
            False,
            False,
        ]


def test_htpasswd_parses_crlf_and_bom_and_skips_slow_or_empty_hashes() -> None:
    hashed = bcrypt.hashpw(b"U*U", bcrypt.gensalt(5)).decode()
    text = f"\ufeffana:{hashed}:comment\r\n# comment\r\nslow:{hashed.replace('05', '31')}\r\nempty:\r\n"
    assert htpasswd.read({"auth": base64.b64encode(text.encode()).decode()}, is_map=False) == (
        {"ana": hashed},
        2,
    )
    assert htpasswd.verify_password(b"U*U", hashed)


@pytest.mark.parametrize(
    ("snippet", "reason"),
    [
        ("alias /etc/;", "`alias /etc/` is not supported"),
        ("access_by_lua_block { ngx.exit(403); }", "`access_by_lua_block` is not supported"),
        ("location /a { proxy_pass http://b; }", "`proxy_pass http://b` is not supported"),
        ("if ($arg_a) { allow 10.0.0.0/8; deny all; }", "`allow 10.0.0.0/8` is not supported"),
        ("location / { add_header A b; }", "would serve no pod"),
        ("location /open { rewrite ^/open/(.*) /admin/$1 last; }", "needs the flag break"),
        ("proxy_ssl_verify on;", "`proxy_ssl_verify on` is not supported"),
        ("set_real_ip_from 10.0.0.0/8;", "is not supported"),
        ("limit_req zone=one;", "is not supported"),
        ("ssl_protocols TLSv1.3;", "is not supported"),
        ("internal;", "`internal` is not supported"),
        ("limit_except GET { allow 10.0.0.1; deny all; }", "is not supported"),
        ("set $proxy_upstream_name other;", "cannot be changed"),
        ("set $a 1; location /a { if ($a) { return 403; } }", "not supported in this block"),
        ("set $a xx;" + "set $a $a$a;" * 40, "too long values"),
        ("".join(f"if ($arg_{n}) {{ set $v{n} 1; }}" for n in range(20)), "too many combinations"),
        ("rewrite ^ /$http_x_path break;", "not supported in a URL"),
        ("if ($http_x ~ (.*)) { rewrite ^ /a break; return 302 /$1; }", "capture groups need"),
        ("if (-f $request_filename) { return 403; }", "expected a variable"),
        ("proxy_set_header Content-Length 0;", "cannot be changed"),
        ("proxy_set_header A $upstream_addr;", "$upstream_addr is not supported"),
        (r"add_header A 'b\r\nC: d';", "printable ASCII"),
        ("more_set_headers -s 404 'A: b';", "expected a name"),
        ("add_header A b", "semicolon"),
        ("add_header A 'b;", "invalid quoting"),
        ("} server {", "unexpected '}'"),
        ("if ($a) {" * 101, "at most 100 directives"),
    ],
)
def test_unsupported_nginx_snippet_fails_closed_and_names_cause(snippet: str, reason: str) -> None:
    plan = plan_ingresses(annotated_ingress("one", configuration_snippet=snippet))
    assert routes_by_host(plan) == {"h.example": ["/ _forbidden"]}
    assert reason in plan.faults[0].message


@pytest.mark.parametrize(
    "snippet",
    [
        "add_header A '{}';",
        "proxy_set_header A '{}';",
        "return 200 '{}';",
        "rewrite '/a{}' '/b{}' break;",
        "location '/{}' {{ deny all; }}",
        "if ($http_a = '{}') {{ return 403; }}",
    ],
)
def test_nginx_snippets_cannot_inject_haproxy_syntax(snippet: str) -> None:
    for sign in (" ", "\n", '"', "\\", "#", "%[", ")", "}"):
        plan = plan_ingresses(
            annotated_ingress("one", configuration_snippet=snippet.format(*[f"x{sign}zq"] * 2))
        )
        slots = haproxy_config.assign_server_slots({}, plan.backends)
        rendered = haproxy_config.render(plan, slots, haproxy_config.Settings(), b"")
        assert f"{sign}zq".encode() not in rendered.contents[haproxy_config.CONFIG]


def test_service_upstream_uses_the_cluster_ip() -> None:
    plan = plan_ingresses(annotated_ingress("one", service_upstream="true"), clusterIP="10.96.0.7")
    assert [backend.endpoints for backend in plan.backends if backend.endpoints] == [
        (Endpoint("10.96.0.7", 80),)
    ]


@pytest.mark.parametrize(
    ("class_name", "setting", "is_served"),
    [("nginx", "", True), ("nginx", "false", False), ("kubeforge", "", False), ("kubeforge", "true", True)],
)
def test_external_name_backends_default_to_enabled_only_for_replaced_classes(
    class_name, setting, is_served
) -> None:
    item = annotated_ingress("one")
    item["spec"]["ingressClassName"] = class_name
    annotations = {ingress.ALSO_SERVES: "nginx", "kubeforge.io/external-names": setting}
    our_class = {
        "metadata": {"name": "kubeforge", "annotations": annotations},
        "spec": {"controller": ingress.CONTROLLER},
    }
    service = {
        "metadata": {"name": "a", "namespace": "default"},
        "spec": {"type": "ExternalName", "externalName": "x.example"},
    }
    plan = ingress.compile_ingresses(
        ingress.Cluster((item,), (our_class,), {ObjectKey("default", "a"): service}, {}, lambda *_: ())
    )
    assert any(backend.external_name for backend in plan.backends) is is_served
    assert bool(plan.faults) is not is_served
