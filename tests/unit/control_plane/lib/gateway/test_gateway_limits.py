"""No object can add entries to HAProxy's files or keep the objects of others from being compiled."""

import base64
from typing import Any

import pytest

from control_plane.api.meta import ObjectKey
from control_plane.lib.gateway import certificate_validation, gateway_api, ingress_selection, limits
from control_plane.lib.gateway.model import Plan, Route, Site
from control_plane.lib.tls import certificates
from control_plane.node.gateway import haproxy_config
from tests.support import gateways
from tests.unit.control_plane.lib.gateway.ingresses import (
    ingress_path,
    ingress_rule,
    make_ingress,
    plan_ingresses,
    routes_by_host,
)

GOOD = make_ingress("good", {"rules": [ingress_rule("good.example", ingress_path("a"))]})


def render_config(plan: Plan) -> dict[str, bytes]:
    return haproxy_config.render(
        plan, haproxy_config.assign_server_slots({}, plan.backends), haproxy_config.Settings(), b""
    ).contents


@pytest.mark.parametrize(
    "path", ["/" + "x" * 20_000, "/" + "ü" * 3000, ".org/"], ids=["long", "encoded", "host"]
)
def test_ingress_path_that_could_inject_map_entry_is_dropped(path: str) -> None:
    plan = plan_ingresses(
        GOOD, make_ingress("bad", {"rules": [ingress_rule("h.example", ingress_path("b", path))]})
    )
    assert routes_by_host(plan) == {"good.example": ["/ default_a_80"]}
    assert [problem.reason for problem in plan.faults] == ["InvalidPath"]


@pytest.mark.parametrize("path", ["/" + "x" * 20_000, "/\nother.example/"], ids=["long", "line-break"])
def test_render_rejects_path_that_haproxy_would_split(path: str) -> None:
    with pytest.raises(ValueError, match=r"h\.example"):
        render_config(Plan(sites=(Site("h.example", (Route(path, False, "b"),)),)))


def test_long_secret_name_and_many_hosts_fit_haproxy_file_and_line_limits() -> None:
    name, hosts = "s" * 253, [f"{'h' * 50}{number}.example" for number in range(2000)]
    secrets = {ObjectKey("default", name): gateways.tls_secret(gateways.create_ca().pair)}
    contents = render_config(
        plan_ingresses(make_ingress("one", {"tls": [{"secretName": name, "hosts": hosts}]}), secrets=secrets)
    )
    assert max(map(len, contents)) < 250
    assert set(hosts) <= set(contents["certificates.list"].decode().split())


def test_tls_secret_key_on_unsupported_curve_is_rejected() -> None:
    # An ECPrivateKey structure with the OID of secp160r1.
    der = bytes.fromhex("3023020101" + "0415" + "00" + "11" * 20 + "a007" + "06052b81040008")
    label = b"EC PRIVATE KEY-----\n"
    key = b"-----BEGIN " + label + base64.encodebytes(der) + b"-----END " + label
    pair = certificates.Pair(certificate=gateways.create_ca().pair.certificate, key=key)
    with pytest.raises(certificate_validation.InvalidCertificate, match="unsupported"):
        certificate_validation.tls_secret_pem(gateways.tls_secret(pair))


@pytest.mark.parametrize(
    "spec",
    [
        pytest.param(
            {"tls": [{"secretName": f"s{n}"} for n in range(limits.INGRESS_SECRETS + 1)]}, id="secrets"
        ),
        pytest.param({"tls": [{}] * 200, "rules": [{"host": "h.example"}] * 200}, id="hosts"),
        pytest.param({"defaultBackend": {"service": {"port": {}}}}, id="unexpected-error"),
    ],
)
def test_an_ingress_that_cannot_be_compiled_is_left_out(spec: dict[str, Any]) -> None:
    invalid = make_ingress("bad", spec)
    plan = plan_ingresses(invalid, GOOD)
    assert routes_by_host(plan) == {"good.example": ["/ default_a_80"]}
    assert [problem.reason for problem in plan.faults] == ["Refused"]
    assert ingress_selection.referenced_secrets(invalid) == []


@pytest.mark.parametrize(
    "bad",
    [
        pytest.param(gateways.rule("a", path="(" * 500 + ")" * 500, kind="RegularExpression"), id="nested"),
        pytest.param(gateways.rule("a", path="|" * 20_000, kind="RegularExpression"), id="long-pattern"),
        pytest.param(gateways.rule("a", path="/" + "x" * 20_000), id="long-path"),
        pytest.param(gateways.rule("a", path="0/"), id="relative-path"),
        pytest.param(gateways.rule("a", filters=[{"type": "URLRewrite"}]), id="unexpected-error"),
    ],
)
def test_a_route_that_cannot_be_compiled_is_not_accepted(bad: dict[str, Any]) -> None:
    objects = gateways.route("bad", bad), gateways.route("good", gateways.rule("a"))
    cluster = gateways.cluster(gateways.gateway(gateways.listener()), *objects, services={"a": []})
    verdicts = gateway_api.build_plan(cluster).routes
    assert [verdict.parents[0][1]["Accepted"].is_true for verdict in verdicts] == [False, True]


def test_an_invalid_namespace_selector_selects_nothing() -> None:
    selector = {"matchExpressions": [{"key": "a", "operator": "Like"}]}
    listener = gateways.listener(allowedRoutes={"namespaces": {"from": "Selector", "selector": selector}})
    cluster = gateways.cluster(gateways.gateway(listener), gateways.route("r", gateways.rule("a")))
    (verdict,) = gateway_api.build_plan(cluster).routes
    assert verdict.parents[0][1]["Accepted"].reason == "NotAllowedByListeners"
