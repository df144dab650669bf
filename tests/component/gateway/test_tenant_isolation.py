"""In a real HAProxy, rejected objects fail closed, and namespaces keep their requests and certificates."""

import contextlib
import datetime
import http.client
import ssl
from typing import Any

import pytest
from cryptography import x509

from control_plane.api.meta import Object, ObjectKey
from control_plane.lib.gateway import ingress_backends, limits
from control_plane.lib.gateway.nginx.options import PREFIX
from control_plane.lib.tls import certificates
from tests.component.gateway.ingress_environment import IngressEnvironment
from tests.component.gateway.proxy import Proxy
from tests.support import gateways
from tests.support.gateways import gateway, listener, route, rule
from tests.support.waiting import eventually
from tests.unit.control_plane.lib.gateway.ingresses import ingress_path

HOST = "shop.example"
PROTECTED = {f"{PREFIX}allowlist-source-range": "192.0.2.0/24"}
AUTH_FILTER = {"type": "ExtensionRef", "extensionRef": {"group": "a.b", "kind": "Auth", "name": "sso"}}


def ingress(
    name: str,
    *paths: Object,
    host: str = HOST,
    namespace: str = "default",
    age: int = 0,
    annotations: dict[str, str] | None = None,
    **spec: Any,
) -> Object:
    rules = [{"host": host, "http": {"paths": list(paths)}}] if paths else []
    spec = {"ingressClassName": "kubeforge", "rules": rules, **spec}
    created = gateways.build_object("Ingress", name, spec, namespace=namespace, age=age)
    created["metadata"]["annotations"] = annotations or {}
    return created


OPEN = ingress("open", ingress_path("a"), age=9)
TOO_MANY_SECRETS = [
    {"hosts": ["tls.test"], "secretName": f"s{number}"} for number in range(limits.INGRESS_SECRETS + 1)
]
TOO_MANY_ANNOTATIONS = {f"a{number}": "" for number in range(limits.INGRESS_ANNOTATIONS + 1)}


@pytest.mark.parametrize(
    "fields",
    [
        pytest.param({"annotations": PROTECTED, "tls": TOO_MANY_SECRETS}, id="secrets"),
        pytest.param({"annotations": PROTECTED | TOO_MANY_ANNOTATIONS}, id="annotations"),
        pytest.param({"annotations": {"konghq.com/plugins": "auth"}, "tls": TOO_MANY_SECRETS}, id="foreign"),
    ],
)
def test_access_restricted_ingress_over_limit_fails_closed(proxy: Proxy, fields: dict[str, Any]) -> None:
    paths = (
        ingress_path("b", "/admin"),
        ingress_path("b", "/key", "Exact"),
        ingress_path("b", "/x/.*/y", "ImplementationSpecific"),
    )
    proxy.serve_ingresses_and_gateways(
        OPEN,
        ingress("wildcard", ingress_path("a"), host="*.example"),
        ingress("admin", *paths, **fields),
        ingress("own-host", ingress_path("b"), host="admin.example", **fields),
    )
    closed = ("/admin", "/admin/users", "//admin", "/%61dmin", "/key", "/x/1/y")
    assert {proxy.pod(path, HOST) for path in closed} == {"403"}
    assert [proxy.pod(path, HOST) for path in ("/", "/administration")] == ["a", "a"]
    assert proxy.pod("/", "admin.example") == "403"


def test_rejected_ingress_still_blocks_its_regex_paths_aliases_and_hosts(proxy: Proxy) -> None:
    regex = {**PROTECTED, f"{PREFIX}use-regex": "true", f"{PREFIX}server-alias": "alias.example"}
    mutual_tls = {f"{PREFIX}auth-tls-secret": "default/ca"}
    canary = {**PROTECTED, f"{PREFIX}canary": "true"}
    proxy.serve_ingresses_and_gateways(
        OPEN,
        ingress("wildcard", ingress_path("a"), host="*.example"),
        ingress("regex", ingress_path("b", "/admin(/|$)"), annotations=regex, tls=TOO_MANY_SECRETS),
        ingress("canary", ingress_path("b"), age=20, annotations=canary, tls=TOO_MANY_SECRETS),
        ingress(
            "mtls", ingress_path("b", "/x"), host="m.example", annotations=mutual_tls, tls=TOO_MANY_SECRETS
        ),
        ingress("same-host", ingress_path("a"), host="m.example"),
    )
    assert [proxy.pod("/ADMIN", host) for host in (HOST, "alias.example")] == ["403", "403"]
    assert (proxy.pod("/", HOST), proxy.pod("/", "m.example")) == ("a", "403")


def test_overlong_access_restricted_ingress_path_fails_closed(proxy: Proxy) -> None:
    path = "/" + "." * 4000
    proxy.serve_ingresses_and_gateways(OPEN, ingress("long", ingress_path("b", path), annotations=PROTECTED))
    assert (proxy.pod(path, HOST), proxy.pod("/", HOST)) == ("403", "a")


def test_access_restricted_ingress_fails_closed_after_unexpected_error(
    proxy: Proxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    resolve = ingress_backends.Backends._resolve_service_backend

    def fail_for_b(self: Any, owner: Object, backend_ref: Object, options: Any) -> Any:
        assert backend_ref["service"]["name"] != "b"
        return resolve(self, owner, backend_ref, options)

    monkeypatch.setattr(ingress_backends.Backends, "_resolve_service_backend", fail_for_b)
    plan = proxy.serve_ingresses_and_gateways(
        OPEN, ingress("bad", ingress_path("b", "/one"), ingress_path("c", "/two"), annotations=PROTECTED)
    )
    assert [proxy.pod(path, HOST) for path in ("/one", "/two", "/")] == ["403", "403", "a"]
    assert [error.reason for error in plan.faults] == ["Refused"]


def test_objects_that_only_haproxy_rejects_fail_closed(ingress_env: IngressEnvironment) -> None:
    """PCRE2 writes out repeated groups, so this pattern is too large for it."""
    pattern = "(){9999}(){9999}"
    ingress_env.create_service("open", ingress_env.pod("open"))
    rejected = ingress("rejected", ingress_path("open", f"/admin{pattern}", "ImplementationSpecific"))
    ingress_env.create_ingress("rejected", rejected["spec"], **PROTECTED, **{f"{PREFIX}use-regex": "true"})
    ingress_env.create_ingress("open", ingress("open", ingress_path("open"))["spec"])
    header = {"headers": [{"name": "a", "type": "RegularExpression", "value": pattern}]}
    objects = (
        gateway(listener()),
        route("public", rule("open"), hosts=("route.example",)),
        route(
            "broken", rule("open", path="/admin"), rule("open", matches=[header]), hosts=("route.example",)
        ),
    )
    ingress_env.make(*({**obj, "metadata": {"name": obj["metadata"]["name"]}} for obj in objects))
    for name in ("rejected", "broken"):
        eventually(lambda name=name: "Refused" in ingress_env.events(name), f"an Event for {name}")
    for host, status in ((HOST, 403), ("route.example", 500)):
        ingress_env.wait_for_response_from(host, "/", "open")
        eventually(
            lambda host=host, status=status: ingress_env.send_request(host, "/admin")[0] == status, host
        )


def test_dropped_route_rule_fails_closed(proxy: Proxy) -> None:
    unsupported_pattern = {"type": "RegularExpression", "value": r"/private/(a)\1"}
    proxy.serve_ingresses_and_gateways(
        gateway(listener()),
        route("public", rule("a"), rule("b", path="/retry", retry={"backoff": "1s"})),
        route("admin", rule("b", path="/admin", filters=[AUTH_FILTER])),
        route("private", rule("b", matches=[{"path": unsupported_pattern}], filters=[AUTH_FILTER])),
    )
    assert {proxy.pod(path) for path in ("/admin", "/admin/x", "/retry", "/private/aa")} == {"500"}
    assert {proxy.pod(path) for path in ("//admin", "/%61dmin", "/x/../admin")} == {"403"}
    assert [proxy.pod(path) for path in ("/", "/a%20b", "/administration")] == ["a"] * 3


def test_default_backend_gets_no_requests_for_hosts_of_other_namespaces(proxy: Proxy) -> None:
    default = {"defaultBackend": ingress_path("c")["backend"], "namespace": "other"}
    proxy.serve_ingresses_and_gateways(
        ingress("shop", ingress_path("a", "/api"), age=5),
        ingress("no-paths", rules=[{"host": "empty.example"}]),
        gateway(listener()),
        route("routed", rule("a", path="/api"), hosts=("route.example",)),
        ingress("bare", age=9, **default),
        ingress("by-host", rules=[{"host": HOST}], **default),
        ingress("own", ingress_path("b", "/api"), host="own.example", namespace="other"),
    )
    assert {proxy.pod("/login", host) for host in (HOST, "empty.example", "route.example")} == {"404"}
    assert [proxy.pod("/login", host) for host in ("own.example", "unknown.example")] == ["c", "c"]


def test_default_backend_of_ingress_without_rules_is_scoped_to_its_namespace(proxy: Proxy) -> None:
    proxy.serve_ingresses_and_gateways(
        ingress("older", defaultBackend=ingress_path("c")["backend"], namespace="other", age=9),
        ingress("bare", defaultBackend=ingress_path("b")["backend"]),
        ingress("shop", ingress_path("a", "/api")),
    )
    assert [proxy.pod("/login", host) for host in (HOST, "unknown.example")] == ["b", "c"]


def tls_spec(*hosts: str) -> list[Object]:
    return [{"hosts": list(hosts), "secretName": "tls"}]


def https_gateway(namespace: str, age: int = 0, **fields: str) -> Object:
    secure = listener("https", 443, "HTTPS", tls={"certificateRefs": [{"name": "tls"}]}, **fields)
    return gateway(secure, namespace=namespace, age=age)


def served_certificate_namespace(proxy: Proxy, objects: list[Object], host: str = HOST) -> str:
    """Returns the namespace whose certificate is served. HAProxy prefers the other's ECDSA key to RSA."""
    now, lifetime = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=1)
    secrets = {}
    for namespace, algorithm in (("default", "rsa-2048"), ("other", "ecdsa-p256")):
        subject = certificates.Subject(common_name="tls", usages=("server",), sans=(HOST, "other.example"))
        pair = certificates.issue_key_pair(subject, gateways.create_ca(namespace), algorithm, lifetime, now)
        secrets[ObjectKey(namespace, "tls")] = gateways.tls_secret(pair)
    proxy.serve_ingresses_and_gateways(*objects, secrets=secrets)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    with proxy.dial(443, context, host) as connection:
        assert isinstance(connection, ssl.SSLSocket)
        certificate = x509.load_der_x509_certificate(connection.getpeercert(True) or b"")
    return certificate.issuer.rfc4514_string().removeprefix("CN=")


OLDER = {"namespace": "other", "age": 9}
SHOP = ingress("shop", ingress_path("a"), age=5, tls=tls_spec(HOST))
WILDCARD_SHOP = ingress("shop", ingress_path("a"), age=5, tls=tls_spec("*.example"))
ALIAS = {f"{PREFIX}server-alias": HOST}


@pytest.mark.parametrize(
    "objects",
    [
        pytest.param([SHOP, ingress("x", tls=tls_spec(HOST), **OLDER)], id="no-rule"),
        pytest.param([SHOP, ingress("x", tls=tls_spec("*.example"), **OLDER)], id="wildcard-over-exact"),
        pytest.param(
            [https_gateway("default", hostname=HOST), https_gateway("other", hostname="*.example")],
            id="wildcard-listener",
        ),
        pytest.param([WILDCARD_SHOP, ingress("x", tls=tls_spec(HOST), **OLDER)], id="exact-over-wildcard"),
        pytest.param([WILDCARD_SHOP, ingress("x", tls=tls_spec("*.example"), **OLDER)], id="older-wildcard"),
        pytest.param(
            [WILDCARD_SHOP, ingress("x", ingress_path("b", "/x"), tls=tls_spec(HOST), namespace="other")],
            id="younger-rule",
        ),
        pytest.param(
            [
                ingress("w", ingress_path("a"), host="*.example", tls=tls_spec("*.example")),
                ingress("x", tls=tls_spec(HOST), **OLDER),
            ],
            id="wildcard-rule",
        ),
        pytest.param(
            [
                ingress("a", ingress_path("a"), host="a.test", tls=tls_spec("a.test"), annotations=ALIAS),
                ingress("x", tls=tls_spec(HOST), **OLDER),
            ],
            id="alias",
        ),
        pytest.param([SHOP, https_gateway("other", 9)], id="gateway-over-ingress"),
        pytest.param([WILDCARD_SHOP, https_gateway("other", 9, hostname=HOST)], id="listener-over-ingress"),
        pytest.param(
            [https_gateway("default"), ingress("x", tls=tls_spec(HOST), **OLDER)], id="ingress-over-gateway"
        ),
        pytest.param([https_gateway("default", 5), https_gateway("other")], id="younger-gateway"),
        pytest.param(
            [https_gateway("default", 5, hostname=HOST), https_gateway("other", hostname=HOST)],
            id="younger-listener",
        ),
        pytest.param(
            [https_gateway("default", hostname="*.example"), https_gateway("other", 9)],
            id="names-over-listener",
        ),
    ],
)
def test_other_namespace_cannot_replace_tls_certificate_of_host(proxy: Proxy, objects: list[Object]) -> None:
    assert served_certificate_namespace(proxy, objects) == "default"


@pytest.mark.parametrize(
    "provider",
    [
        pytest.param(ingress("x", tls=tls_spec("*.example"), namespace="other"), id="shared-wildcard"),
        pytest.param(
            ingress("x", ingress_path("b", "/x"), tls=tls_spec(HOST), namespace="other"), id="shared-host"
        ),
    ],
)
def test_host_without_certificate_can_use_one_from_another_namespace(proxy: Proxy, provider: Object) -> None:
    assert served_certificate_namespace(proxy, [OPEN, provider]) == "other"


def send(proxy: Proxy, host: str, headers: dict[str, str]) -> int:
    with contextlib.closing(http.client.HTTPConnection(host, timeout=30)) as connection:
        connection.sock = proxy.dial(80)
        connection.request("GET", "/", headers=headers)
        return connection.getresponse().status


@pytest.mark.parametrize("host", [HOST, "route.example"])
def test_client_forwarding_headers_never_reach_backend(proxy: Proxy, host: str) -> None:
    proxy.serve_ingresses_and_gateways(OPEN, gateway(listener()), route("routed", rule("a")))
    names = (
        "X-Forwarded-Scheme X-Scheme Proxy Forwarded X-Forwarded-Ssl X-Forwarded-Prefix X-Forwarded-For "
        "X_Forwarded_For x-forwarded_host X_Forwarded-Proto X_Real_IP Client_Cert Ssl-Client-Verify"
    )
    assert send(proxy, host, {**dict.fromkeys(names.split(), "forged"), "api_key": "kept"}) == 200
    headers = proxy.pods["a"].received_requests[-1].headers
    assert [name for name, values in headers.items() if "forged" in values] == []
    assert (headers["x-forwarded-scheme"], headers["api_key"]) == (["http"], ["kept"])
    assert send(proxy, host, {"X.Forwarded.For": "forged"}) == 400


def test_header_modifier_also_removes_alternate_header_spellings(proxy: Proxy) -> None:
    change = {"set": [{"name": "X-Auth-User", "value": "guest"}], "remove": ["X-Admin"]}
    modifier = {"type": "RequestHeaderModifier", "requestHeaderModifier": change}
    proxy.serve_ingresses_and_gateways(gateway(listener()), route("routed", rule("a", filters=[modifier])))
    assert send(proxy, HOST, dict.fromkeys(("X_Auth_User", "X-Auth_User", "X_Admin"), "forged")) == 200
    headers = proxy.pods["a"].received_requests[-1].headers
    assert ["forged"] not in headers.values() and headers["x-auth-user"] == ["guest"]
