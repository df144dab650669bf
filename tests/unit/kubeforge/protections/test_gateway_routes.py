"""What host ownership and closed routes mean for the Gateways of an existing cluster."""

import msgspec

from control_plane.api.meta import ObjectKey
from kubeforge.config.gateway import GatewaySettings
from kubeforge.protections import closed_routes, shared_hosts
from kubeforge.protections.model import Findings, Routes
from tests.support import gateways
from tests.support.gateways import gateway, listener, route, rule

HOST = "shop.example"
OPEN = {"allowedRoutes": {"namespaces": {"from": "All"}}}


def routes_of(*objects, **fields):
    cluster = gateways.cluster(*objects, services={"a": []})
    return Routes(
        classes=[], ingresses=[], services=dict(cluster.services), objects=dict(cluster.objects), **fields
    )


def route_on(section, namespace, *hosts):
    parents = [{"name": "web", "namespace": "infra", "sectionName": section}]
    return route(namespace, rule("a"), hosts=hosts, parents=parents, namespace=namespace)


def needed_namespaces(*objects):
    shared = gateway(listener("http", 80, **OPEN), listener("other", 8080, **OPEN), namespace="infra")
    routes, findings = routes_of(shared, *objects), Findings()
    settings = shared_hosts.check(routes, GatewaySettings(), findings)
    assert bool(findings.problems) == bool(settings.host_namespaces)
    shared_hosts.check(routes, settings, again := Findings())
    assert again == Findings()
    return settings.host_namespaces


def test_routes_of_two_namespaces_for_one_host_need_an_exception():
    assert needed_namespaces(route_on("http", "shop", HOST), route_on("http", "blog", "blog.example")) == {}
    assert needed_namespaces(route_on("http", "shop", HOST), route_on("http", "blog", HOST)) == {
        HOST: ("blog", "shop")
    }


def test_fallback_route_needs_an_exception_unless_it_is_in_the_namespace_of_the_gateway():
    assert needed_namespaces(route_on("other", "shop", HOST), route_on("http", "infra")) == {}
    assert needed_namespaces(route_on("other", "shop", HOST), route_on("http", "redirects")) == {
        HOST: ("redirects", "shop")
    }


def test_backend_tls_policy_for_a_missing_port_closes_the_service_and_is_named_first():
    spec = {
        "targetRefs": [{"group": "", "kind": "Service", "name": "a", "sectionName": "typo"}],
        "validation": {
            "hostname": HOST,
            "caCertificateRefs": [{"group": "", "kind": "ConfigMap", "name": "ca"}],
        },
    }
    routes = routes_of(
        *(
            gateway(listener()),
            route("app", rule("a")),
            gateways.build_object("BackendTLSPolicy", "tls", spec),
        ),
        config_maps={ObjectKey("default", "ca"): gateways.ca_config_map(gateways.create_ca())},
    )
    closed_routes.check(routes, GatewaySettings(), findings := Findings())
    (problem,) = findings.problems
    assert "BackendTLSPolicy default/tls" in problem and "has no port typo" in problem
    assert not any(backend.source for backend in routes.compile(GatewaySettings()).plan.backends)


def test_wildcard_certificate_below_another_namespaces_wildcard_host_needs_its_own_exception():
    inner = gateways.ingress("inner", "www.shop.example", {"/": "a"}, namespace="shop")
    inner["spec"]["tls"] = [{"hosts": ["*.shop.example"], "secretName": "tls"}]
    routes = Routes(
        classes=[],
        ingresses=[gateways.ingress("outer", "*.example", {"/": "a"}, namespace="infra"), inner],
        services={},
        secrets={ObjectKey("shop", "tls"): gateways.tls_secret(gateways.create_ca().pair)},
    )
    settings = shared_hosts.check(routes, GatewaySettings(), Findings())
    shared_hosts.check(routes, settings, again := Findings())
    assert again == Findings() and settings.host_namespaces["*.shop.example"] == ("shop",)

    https = listener(
        "https", 443, "HTTPS", hostname="*.shop.example", tls={"certificateRefs": [{"name": "tls"}]}
    )
    secrets = routes.secrets | {ObjectKey("infra", "tls"): routes.secrets[ObjectKey("shop", "tls")]}
    routes = msgspec.structs.replace(
        routes_of(gateway(https, namespace="infra"), secrets=secrets), ingresses=[inner]
    )
    settings = shared_hosts.check(routes, GatewaySettings(), Findings())
    shared_hosts.check(routes, settings, again := Findings())
    assert again == Findings() and settings.host_namespaces["*.shop.example"] == ("infra", "shop")
