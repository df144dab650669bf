"""Annotations of other ingress controllers: access restrictions fail closed, and the rest gets an Event."""

import pytest

from tests.unit.control_plane.lib.gateway.ingresses import (
    ingress_path,
    ingress_rule,
    make_ingress,
    plan_ingresses,
    routes_by_host,
)

NGINX = "nginx.ingress.kubernetes.io"
SPEC = {"rules": [ingress_rule("h.example", ingress_path("a"))]}
SERVED = {"h.example": ["/ default_a_80"]}


@pytest.mark.parametrize(
    "annotation",
    [
        f"{NGINX}/auth-type=basic",
        f"{NGINX}/auth-url=https://auth.example/$cookie_x",
        f"{NGINX}/auth-type=digest",
        f"{NGINX}/auth-secret=users",
        f"{NGINX}/auth-tls-secret=other/ca",
        f"{NGINX}/whitelist-source-range=192.0.2.0/33",
        f"{NGINX}/allowlist-source-range=,",
        f"{NGINX}/denylist-source-range=fe80::1%x",
        f"{NGINX}/configuration-snippet=internal;",
        f"{NGINX}/enable-modsecurity=true",
        f"{NGINX}/server-snippet=ssl_verify_client on;",
        "ingress.kubernetes.io/auth-type=basic",
        "internal.example.com/auth-url=https://auth.example",
        "nginx.org/basic-auth-secret=users",
        "nginx.org/location-snippets=deny all;",
        "nginx.com/jwt-key=key",
        "haproxy.org/allow-list=192.0.2.0/24",
        "haproxy.org/deny-list=192.0.2.0/24",
        "haproxy.org/client-ca=default/ca",
        "haproxy-ingress.github.io/oauth=oauth2_proxy",
        "haproxy-ingress.github.io/config-backend=http-request deny",
        "haproxy.router.openshift.io/ip_whitelist=192.0.2.1",
        "traefik.ingress.kubernetes.io/router.middlewares=default-login@kubernetescrd",
        "traefik.ingress.kubernetes.io/router.tls.options=default-mtls@kubernetescrd",
        "traefik.ingress.kubernetes.io/router.entrypoints=vpn",
        "konghq.com/plugins=key-auth",
        "alb.ingress.kubernetes.io/auth-type=oidc",
        "alb.ingress.kubernetes.io/inbound-cidrs=192.0.2.0/24",
        "alb.ingress.kubernetes.io/scheme=internal",
        "alb.ingress.kubernetes.io/wafv2-acl-arn=arn",
        "k8s.apisix.apache.org/blocklist-source-range=192.0.2.1",
        "ingress.pomerium.io/allowed_domains=[example.com]",
        "zalando.org/skipper-filter=basicAuth()",
    ],
)
def test_unsupported_access_restriction_annotation_fails_closed(annotation: str) -> None:
    key, _, value = annotation.partition("=")
    plan = plan_ingresses(
        make_ingress("one", {**SPEC, "defaultBackend": ingress_path("b")["backend"]}, **{key: value})
    )
    assert routes_by_host(plan) == {"h.example": ["/ _forbidden"]}
    assert [(problem.reason, key in problem.message) for problem in plan.faults] == [
        ("UnsupportedAccessRestriction", True)
    ]


@pytest.mark.parametrize(
    "annotation",
    [
        f"{NGINX}/rewrite-target=/$unknown",
        f"{NGINX}/cors-allow-origin=*",
        f"{NGINX}/limit-whitelist=192.0.2.0/24",
        f"{NGINX}/auth-cache-key=$remote_user",
        f"{NGINX}/upstream-hash-by=$host",
        f"{NGINX}/proxy-read-timeout=60s",
        pytest.param("ingress.kubernetes.io/whitelist-source-range=0.0.0.0/0,::/0", id="cert-manager-solver"),
        "traefik.ingress.kubernetes.io/router.entrypoints=web, websecure",
        "alb.ingress.kubernetes.io/scheme=internet-facing",
        f"{NGINX}/limit-rate=0",
        f"{NGINX}/limit-burst-multiplier=3",
        f"{NGINX}/proxy-cookie-path=/old /new",
        "alb.ingress.kubernetes.io/backend-protocol=HTTP",
        "konghq.com/strip-path=true",
    ],
)
def test_unsupported_ingress_controller_annotations_get_event(annotation: str) -> None:
    key, _, value = annotation.partition("=")
    plan = plan_ingresses(make_ingress("one", SPEC, **{key: value}))
    assert routes_by_host(plan) == SERVED
    assert [(problem.reason, key in problem.message) for problem in plan.faults] == [
        ("UnsupportedAnnotation", True)
    ]


@pytest.mark.parametrize(
    "annotation",
    [
        f"{NGINX}/limit-rps=10r/s",
        f"{NGINX}/limit-rate=100",
        f"{NGINX}/global-rate-limit=100",
        f"{NGINX}/ssl-ciphers=ECDHE+AESGCM",
        f"{NGINX}/force-ssl-redirect=yes",
        f"{NGINX}/ssl-passthrough=yes",
        f"{NGINX}/proxy-ssl-verify=true",
        f"{NGINX}/proxy-ssl-secret=other/ca",
        f"{NGINX}/proxy-ssl-protocols=TLSv1.1",
        f"{NGINX}/proxy-ssl-ciphers=NONSENSE",
        f"{NGINX}/proxy-ssl-ciphers=HIGH verify none",
        f"{NGINX}/proxy-cookie-path=/ /;Secure",
        f"{NGINX}/server-snippet=ssl_ciphers HIGH;",
        f"{NGINX}/server-snippet=ssl_session_tickets off;",
        f"{NGINX}/configuration-snippet=proxy_ssl_protocols TLSv1.3;",
        f"{NGINX}/configuration-snippet=limit_rate 1k;",
        f"{NGINX}/configuration-snippet=proxy_cookie_flags ~ secure;",
        "alb.ingress.kubernetes.io/ssl-policy=ELBSecurityPolicy-TLS13-1-2-2021-06",
        "haproxy.org/rate-limit-requests=10",
        "haproxy.org/server-ca=default/ca",
        "nginx.org/hsts=true",
        "projectcontour.io/tls-minimum-protocol-version=1.3",
    ],
)
def test_protection_that_the_gateway_cannot_provide_closes_the_ingress(annotation: str) -> None:
    key, _, value = annotation.partition("=")
    plan = plan_ingresses(make_ingress("one", SPEC, **{key: value}))
    assert routes_by_host(plan) == {"h.example": ["/ _forbidden"]}
    assert [problem.reason for problem in plan.faults] == ["UnsupportedProtection"]


@pytest.mark.parametrize("directive", ["ssl_verify_client", "auth_basic", "auth_request", "ssl_ocsp"])
def test_snippet_that_turns_a_restriction_off_is_served(directive: str) -> None:
    plan = plan_ingresses(make_ingress("one", SPEC, **{f"{NGINX}/server-snippet": f"{directive} off;"}))
    assert (routes_by_host(plan), plan.faults) == (SERVED, ())


@pytest.mark.parametrize(
    ("annotation", "is_https_only"),
    [
        ("traefik.ingress.kubernetes.io/router.entrypoints=websecure", True),
        ("traefik.ingress.kubernetes.io/router.entrypoints=web,websecure", False),
        ("traefik.ingress.kubernetes.io/router.tls=true", True),
        ("traefik.ingress.kubernetes.io/router.tls=false", False),
        ("kubernetes.io/ingress.allow-http=false", True),
        ("konghq.com/protocols=https", True),
        ('alb.ingress.kubernetes.io/listen-ports=[{"HTTPS": 443}]', True),
        ('alb.ingress.kubernetes.io/listen-ports=[{"HTTP": 80}, {"HTTPS": 443}]', False),
    ],
)
def test_https_only_annotations_redirect_plain_http(annotation: str, is_https_only: bool) -> None:
    key, _, value = annotation.partition("=")
    routes = routes_by_host(plan_ingresses(make_ingress("one", SPEC, **{key: value})))
    forced = routes_by_host(
        plan_ingresses(make_ingress("one", SPEC, **{f"{NGINX}/force-ssl-redirect": "true"}))
    )
    assert routes == (forced if is_https_only else SERVED)


def test_annotations_of_other_tools_get_no_event() -> None:
    keys = ("cert-manager.io/issuer", "kubernetes.io/ingress.class", "example.com/author", "author")
    plan = plan_ingresses(make_ingress("one", SPEC, **dict.fromkeys(keys, "x")))
    assert (routes_by_host(plan), plan.faults) == (SERVED, ())


@pytest.mark.parametrize(("namespace", "is_denied"), [("default", True), ("other", False)])
def test_auth_tls_annotation_restricts_host_only_within_its_namespace(
    namespace: str, is_denied: bool
) -> None:
    guarded = make_ingress(
        "two",
        {"rules": [ingress_rule("h.example", ingress_path("b", "/b"))]},
        **{f"{NGINX}/auth-tls-secret": "ca"},
    )
    guarded["metadata"]["namespace"] = namespace
    root = "/ _forbidden" if is_denied else "/ default_a_80"
    assert routes_by_host(plan_ingresses(make_ingress("one", SPEC, age=1), guarded)) == {
        "h.example": ["/b/ _forbidden", root]
    }


def test_ingress_tls_without_secret_name_gets_event() -> None:
    plan = plan_ingresses(make_ingress("one", {**SPEC, "tls": [{"hosts": ["h.example"]}]}))
    assert [problem.reason for problem in plan.faults] == ["SecretNotFound"]


@pytest.mark.parametrize("path", ["/admin(/|$)(.*)", "/admin/*", "/admin.*"])
def test_restricted_regex_path_is_blocked_from_its_literal_prefix(path: str) -> None:
    spec = {"rules": [ingress_rule("h.example", ingress_path("a", path, "ImplementationSpecific"))]}
    plan = plan_ingresses(
        make_ingress("one", SPEC), make_ingress("two", spec, **{f"{NGINX}/auth-type": "basic"})
    )
    assert routes_by_host(plan) == {"h.example": ["/admin/ _forbidden", "/ default_a_80"]}
