"""Ingresses → sites, backends, certificates and what is wrong with them."""

import base64
import datetime

import pytest

from control_plane.api.meta import Object, ObjectKey
from control_plane.lib.gateway import ingress, ingress_backends, ingress_selection, ingress_tls
from control_plane.lib.gateway.model import ANY, Endpoint, Route
from control_plane.lib.tls import certificates
from control_plane.node.gateway import haproxy_config
from tests.unit.control_plane.lib.gateway.ingresses import (
    CLASSES,
    ingress_path,
    ingress_rule,
    make_ingress,
    plan_ingresses,
    routes_by_host,
)


def test_ingress_paths_are_ordered_exact_first_then_longest_prefix() -> None:
    paths = (
        ingress_path("a", "/x"),
        ingress_path("b", "/x/y/"),
        ingress_path("c", "/x", "Exact"),
        ingress_path("a", "/z", "ImplementationSpecific"),
    )
    assert routes_by_host(
        plan_ingresses(make_ingress("one", {"rules": [ingress_rule("h.example", *paths)]}))
    ) == {"h.example": ["=/x default_c_80", "/x/y/ default_b_80", "/x/ default_a_80", "/z/ default_a_80"]}


def test_older_ingress_wins_path_conflict_and_newer_gets_event() -> None:
    newer = make_ingress(
        "young", {"rules": [ingress_rule("h.example", ingress_path("a"), ingress_path("b", "/more"))]}
    )
    old = make_ingress("old", {"rules": [ingress_rule("h.example", ingress_path("c"))]}, age=5)
    plan = plan_ingresses(newer, old)
    assert routes_by_host(plan) == {"h.example": ["/more/ default_b_80", "/ default_c_80"]}
    assert [(problem.about["metadata"]["name"], problem.reason) for problem in plan.faults] == [
        ("young", "Conflict")
    ]


def test_unmatched_requests_use_host_or_global_default_backend() -> None:
    backend = {name: ingress_path(name)["backend"] for name in "ab"}
    host_default = make_ingress(
        "own",
        {"defaultBackend": backend["a"], "rules": [ingress_rule("own.example", ingress_path("c", "/c"))]},
    )
    no_default = make_ingress("plain", {"rules": [ingress_rule("plain.example", ingress_path("c", "/c"))]})
    global_default = make_ingress("every", {"defaultBackend": backend["b"]})
    assert routes_by_host(plan_ingresses(host_default, no_default, global_default)) == {
        ANY: ["/ default_b_80"],
        "own.example": ["/c/ default_c_80", "/ default_a_80"],
        "plain.example": ["/c/ default_c_80", "/ default_b_80"],
    }


@pytest.mark.parametrize(
    ("backend", "reason"),
    [
        pytest.param(ingress_path("nobody")["backend"], "ServiceNotFound", id="no-service"),
        pytest.param(ingress_path("a", port=81)["backend"], "PortNotFound", id="no-port"),
        pytest.param(ingress_path("a", port="other")["backend"], "PortNotFound", id="no-named-port"),
        pytest.param({"resource": {"kind": "Bucket", "name": "x"}}, "Unsupported", id="resource"),
    ],
)
def test_broken_ingress_backend_returns_503_without_affecting_others(backend: Object, reason: str) -> None:
    broken = {"path": "/broken", "pathType": "Prefix", "backend": backend}
    plan = plan_ingresses(
        make_ingress("one", {"rules": [ingress_rule("h.example", ingress_path("a", port="web"), broken)]})
    )
    assert [problem.reason for problem in plan.faults] == [reason]
    assert routes_by_host(plan) == {
        "h.example": [f"/broken/ {ingress_backends.NO_ENDPOINTS_BACKEND}", "/ default_a_80"]
    }


def test_ingresses_of_other_classes_are_ignored() -> None:
    other_class = make_ingress(
        "other", {"ingressClassName": "nginx", "rules": [ingress_rule("h.example", ingress_path("a"))]}
    )
    no_class = make_ingress(
        "none", {"ingressClassName": None, "rules": [ingress_rule("h.example", ingress_path("a"))]}
    )
    old = make_ingress(
        "old", {"ingressClassName": None}, **{ingress_selection.LEGACY_CLASS_ANNOTATION: "kubeforge"}
    )
    assert ingress.managed_ingresses([other_class, no_class, old], CLASSES) == [old]


def _endpoint(last: int, **conditions: bool) -> Object:
    return {"addresses": [f"10.0.0.{last}"], "conditions": conditions}


def test_terminating_endpoints_serve_only_if_none_is_ready() -> None:
    terminating = _endpoint(1, ready=False, serving=True, terminating=True)
    item = {"addressType": "IPv4", "ports": [{"name": "web", "port": 8080}]}
    default_ingress = make_ingress("one", {"defaultBackend": ingress_path("a")["backend"]})

    def endpoints(*entries: Object) -> tuple[Endpoint, ...]:
        return (
            plan_ingresses(default_ingress, slices=({**item, "endpoints": list(entries)},))
            .backends[-1]
            .endpoints
        )

    assert endpoints(terminating, _endpoint(2, ready=True)) == (Endpoint("10.0.0.2", 8080),)
    assert endpoints(terminating, _endpoint(3, ready=False)) == (Endpoint("10.0.0.1", 8080),)


def test_dual_stack_backend_prefers_primary_ip_family_with_endpoints() -> None:
    ports = [{"name": "web", "port": 8080}]
    old = {"addressType": "IPv4", "ports": ports, "endpoints": [_endpoint(1, ready=True)]}
    new = {**old, "addressType": "IPv6", "endpoints": [{"addresses": ["fd00::1"], "conditions": {}}]}
    default_ingress = make_ingress("one", {"defaultBackend": ingress_path("a")["backend"]})

    def address(*families: str, slices: tuple[Object, ...] = (old, new)) -> str:
        plan = plan_ingresses(default_ingress, slices=slices, ipFamilies=list(families))
        return " ".join(endpoint.address for endpoint in plan.backends[-1].endpoints)

    assert address("IPv4", "IPv6") == "10.0.0.1" and address("IPv6", "IPv4") == "fd00::1" == address("IPv6")
    assert address("IPv4", "IPv6", slices=(new,)) == "fd00::1"


def _secret(key_of: certificates.Pair | None = None) -> Object:
    lifetime, now = datetime.timedelta(days=2), datetime.datetime.now(datetime.UTC)
    pair = certificates.create_ca("h.example", "ecdsa-p256", lifetime, now).pair
    parts = {"tls.crt": pair.certificate, "tls.key": (key_of or pair).key}
    return {"data": {name: base64.b64encode(part).decode() for name, part in parts.items()}}


def test_host_redirects_to_https_even_without_a_valid_certificate() -> None:
    spec = {
        "tls": [{"hosts": ["h.example"], "secretName": "s"}],
        "rules": [ingress_rule("h.example", ingress_path("a"))],
    }
    key = ObjectKey("default", "s")
    assert [problem.reason for problem in plan_ingresses(make_ingress("one", spec)).faults] == [
        "SecretNotFound"
    ]
    lifetime, now = datetime.timedelta(days=2), datetime.datetime.now(datetime.UTC)
    other_pair = certificates.create_ca("other", "ecdsa-p256", lifetime, now).pair
    broken = plan_ingresses(make_ingress("one", spec), secrets={key: _secret(other_pair)})
    assert [problem.reason for problem in broken.faults] == ["InvalidCertificate"]
    assert not broken.certificates and broken.sites[0].secure
    valid = plan_ingresses(make_ingress("one", spec), secrets={key: _secret()})
    assert [certificate.hosts for certificate in valid.certificates] == [("h.example",)] and valid.sites[
        0
    ].secure
    no_redirect = plan_ingresses(
        make_ingress("one", spec, **{ingress_tls.REDIRECT: "false"}), secrets={key: _secret()}
    )
    assert not no_redirect.sites[0].secure


@pytest.mark.parametrize("path", ["/a b", "/a\nb", "/ü", '/"', "/a\tb\r", "/#"])
def test_any_ingress_path_renders_as_one_token_on_one_line(path: str) -> None:
    plan = plan_ingresses(
        make_ingress("one", {"rules": [ingress_rule("h.example", ingress_path("a", path, "Exact"))]})
    )
    rendered = haproxy_config.render(
        plan, haproxy_config.assign_server_slots({}, plan.backends), haproxy_config.Settings(), b""
    )
    (line,) = rendered.contents["exact.map"].decode("ascii").splitlines()
    assert line.split()[1:] == ["default_a_80"]
    assert all(
        path.encode() not in content
        for name, content in rendered.contents.items()
        if name == haproxy_config.CONFIG
    )


def test_invalid_ingress_host_is_dropped() -> None:
    plan = plan_ingresses(make_ingress("one", {"rules": [ingress_rule("h.example x\ny", ingress_path("a"))]}))
    assert not plan.sites and [problem.reason for problem in plan.faults] == ["Unsupported"]


def test_wildcard_host_ingress_plans_prefix_route() -> None:
    plan = plan_ingresses(
        make_ingress("one", {"rules": [ingress_rule("*.h.example", ingress_path("a", "/x/"))]})
    )
    assert plan.sites[0].routes == (Route("/x/", True, "default_a_80"),)
