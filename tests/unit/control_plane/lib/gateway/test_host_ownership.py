"""With exclusive hosts, a name belongs to the namespace that claimed it first."""

import tracemalloc

import msgspec
import pytest

from control_plane.api.meta import ObjectKey
from control_plane.lib.gateway import (
    certificate_validation,
    gateway_api,
    host_claims,
    host_ownership,
    ingress,
    ingress_classes,
    limits,
)
from control_plane.lib.gateway.host_ownership import OWNED_HOSTS, RECORDED
from tests.support import gateways
from tests.support.gateways import gateway, listener, route, rule

OPEN = {"allowedRoutes": {"namespaces": {"from": "All"}}}
ON_INFRA = [{"name": "web", "namespace": "infra"}]


def serve(*objects, records=None, shared="", is_balanced=False, is_enabled=True):
    """Objects are listed oldest first. Returns the namespaces and hosts that are served, and the reasons."""
    for number, obj in enumerate(objects):
        obj["metadata"]["creationTimestamp"] = f"2026-01-01T00:00:{number:02}Z"
    settings = {
        ingress_classes.EXCLUSIVE_HOSTS: str(is_enabled).lower(),
        ingress_classes.SHARED_HOSTS: shared,
    }
    metadata = {"name": ingress.CLASS, "annotations": settings}
    classes = ({"metadata": metadata, "spec": {"controller": ingress.CONTROLLER}},)
    namespaces = [
        {"metadata": {"name": name, "annotations": {OWNED_HOSTS: text, RECORDED: "true"}}}
        for name, text in (records or {}).items()
    ]
    ingresses = tuple(obj for obj in objects if obj["kind"] == "Ingress")
    cluster = gateways.cluster(*(obj for obj in objects if obj["kind"] != "Ingress"))
    refused = host_claims.decide(
        ingresses, classes, cluster.objects, namespaces, is_balanced=is_balanced
    ).refused
    services = {
        (obj["metadata"]["namespace"], "a"): {
            "metadata": {"namespace": obj["metadata"]["namespace"], "name": "a"},
            "spec": {"ports": [{"port": 80}]},
        }
        for obj in objects
    }
    plan = ingress.compile_ingresses(
        ingress.Cluster(ingresses, classes, services, {}, lambda *_: (), refused_hosts=refused)
    )
    outcome = gateway_api.build_plan(
        msgspec.structs.replace(cluster, services=services, refused_hosts=refused)
    )
    targets = [(item.backend, site.host) for site in plan.sites for item in site.routes]
    targets += [
        (choice.target, place.host)
        for frontend in outcome.plan.frontends
        for place in frontend.places
        for path in place.paths
        for choice in path.choices
    ]
    reasons = {fault.reason for fault in plan.faults}
    reasons |= {states["Accepted"].reason for item in outcome.routes for _, states in item.parents}
    reasons |= {entry.states["Accepted"].reason for item in outcome.gateways for entry, _ in item.listeners}
    return {f"{backend.partition('_')[0] or 'redirect'} {host}" for backend, host in targets}, reasons


def by_ingress(namespace, host, **annotations):
    return [gateways.ingress(namespace, host, {f"/{namespace}": "a"}, namespace=namespace, **annotations)]


def by_route(namespace, host, parents=ON_INFRA):
    return [
        route(namespace, rule("a", path=f"/{namespace}"), hosts=(host,), namespace=namespace, parents=parents)
    ]


def by_listener(namespace, host):
    own_route = route(namespace, rule("a", path=f"/{namespace}"), namespace=namespace)
    return [gateway(listener(hostname=host), namespace=namespace), own_route]


def infra(*listeners):
    return gateway(*(listeners or [listener(**OPEN)]), namespace="infra")


WAYS = (by_ingress, by_route, by_listener)


@pytest.mark.parametrize("first", WAYS)
@pytest.mark.parametrize("second", WAYS)
@pytest.mark.parametrize(
    ("owned", "wanted"),
    [
        ("a.x.test", "a.x.test"),
        ("a.x.test", "*.x.test"),
        ("*.x.test", "a.x.test"),
        ("*.x.test", "*.a.x.test"),
    ],
)
def test_second_namespace_gets_no_overlapping_host(first, second, owned, wanted):
    served, reasons = serve(infra(), *first("shop", owned), *second("other", wanted))
    assert served == {f"shop {owned}"} and reasons & {"HostConflict", "HostnameConflict"}
    served, _ = serve(infra(), *second("other", wanted), *first("shop", owned), records={"shop": owned})
    assert served == {f"shop {owned}"}


@pytest.mark.parametrize("options", [{"shared": "a.x.test"}, {"shared": "*.test"}, {"is_enabled": False}])
@pytest.mark.parametrize("way", WAYS)
def test_shared_host_serves_both_namespaces(way, options):
    served, _ = serve(infra(), *way("shop", "a.x.test"), *way("other", "a.x.test"), **options)
    assert served == {"shop a.x.test", "other a.x.test"}


@pytest.mark.parametrize("annotation", [{"server_alias": "www.b.test"}, {"from_to_www_redirect": "true"}])
def test_aliases_and_redirects_claim_their_hosts(annotation):
    served, _ = serve(*by_ingress("shop", "b.test", **annotation), *by_ingress("other", "www.b.test"))
    assert len(served) == 2 and "other www.b.test" not in served
    served, reasons = serve(
        infra(), *by_route("shop", "www.b.test"), *by_ingress("other", "b.test", **annotation)
    )
    assert served == {"shop www.b.test", "other b.test"} and "HostConflict" in reasons


def test_edited_older_object_loses_a_host_that_is_not_recorded_yet():
    [edited] = by_ingress("other", "a.test")
    edited["metadata"] |= {"generation": 2, "resourceVersion": "9"}
    assert serve(edited, *by_ingress("shop", "a.test"), records={"kube-system": ""})[0] == {"shop a.test"}
    # When the setting is turned on, hosts stay with their oldest object.
    assert serve(edited, *by_ingress("shop", "a.test"))[0] == {"other a.test"}


def test_default_backend_of_a_refused_ingress_does_not_serve_unknown_hosts():
    [refused] = by_ingress("other", "a.test")
    refused["spec"]["defaultBackend"] = {"service": {"name": "a", "port": {"number": 80}}}
    assert serve(*by_ingress("shop", "a.test"), refused)[0] == {"shop a.test"}


@pytest.mark.parametrize("hostname", ["*.x.test", "a.x.test"])
@pytest.mark.parametrize("records", [{}, {"shop": "a.x.test"}])
def test_listener_delegates_its_hosts_to_the_routes_that_it_allows(hostname, records):
    listeners = infra(listener(**OPEN), listener("named", 8080, hostname=hostname, **OPEN))
    served, reasons = serve(
        *by_route("shop", "a.x.test"), listeners, *by_ingress("other", "a.x.test"), records=records
    )
    assert served == {"shop a.x.test"} and reasons == {"Accepted", "HostConflict"}


def test_open_listener_does_not_delegate_the_other_hosts_of_its_namespace():
    served, _ = serve(
        infra(listener(hostname="*.x.test", **OPEN)),
        *by_route("infra", "a.x.test"),
        *by_route("other", "a.x.test"),
        *by_route("shop", "b.x.test"),
    )
    assert served == {"infra a.x.test", "shop b.x.test"}


def test_refused_listener_does_not_delegate_its_host():
    own = gateway(listener(), listener("named", hostname="a.test"), namespace="other")
    served, _ = serve(*by_ingress("shop", "a.test"), own, *by_route("other", "a.test", [{"name": "web"}]))
    assert served == {"shop a.test"}


def test_gateway_with_its_own_address_has_its_own_owners():
    objects = (
        *by_ingress("shop", "a.test"),
        infra(),
        *by_route("blog", "a.test"),
        *by_route("other", "a.test"),
    )
    assert serve(*objects, is_balanced=True)[0] == {"shop a.test", "blog a.test"}


@pytest.mark.parametrize(
    "names", [("a.x.test", "a.x.test"), ("*.x.test", "*.x.test"), ("a.x.test", "*.x.test")]
)
def test_older_listener_without_a_hostname_does_not_replace_the_owners_certificate(monkeypatch, names):
    pairs = {namespace: gateways.create_ca(namespace).pair for namespace in ("other", "shop")}
    by_certificate = dict(zip((pair.certificate for pair in pairs.values()), names, strict=True))
    monkeypatch.setattr(
        certificate_validation,
        "certificate_host_names",
        lambda pem: [name for certificate, name in by_certificate.items() if certificate in pem],
    )
    https = listener("https", 443, "HTTPS", tls={"certificateRefs": [{"name": "tls"}]})
    cluster = gateways.cluster(
        gateway(https, namespace="other", age=9),
        gateway(https, namespace="shop"),
        *by_route("shop", "a.x.test", [{"name": "web"}]),
        secrets={ObjectKey(name, "tls"): gateways.tls_secret(pair) for name, pair in pairs.items()},
        has_exclusive_hosts=True,
    )
    [frontend] = gateway_api.build_plan(cluster).plan.frontends
    assert [name for name, host in frontend.certificates if host == "a.x.test"] == ["shop_tls"]


def claims_of(namespace, names):
    return [host_ownership.Claim(host_ownership.HostUse(namespace, name)) for name in names]


@pytest.mark.parametrize("wildcards", [0, 120])
def test_memory_for_deciding_does_not_grow_with_the_labels_of_a_host(wildcards):
    names = [f"h{number}." + "a." * 120 + "example" for number in range(500)]
    claims = claims_of("tenant", [*names, *("*." + "a." * depth + "example" for depth in range(wildcards))])
    tracemalloc.start()
    try:
        decision = host_ownership.decide(claims, {}, frozenset())
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert not decision.refused and peak < 1000 * len(claims)


def test_claims_beyond_a_namespaces_limits_are_refused_and_stay_free(monkeypatch):
    monkeypatch.setattr(limits, "CLAIMED_HOSTS_BYTES", 25)
    monkeypatch.setattr(limits, "CLAIMED_WILDCARDS", 1)
    greedy = claims_of("tenant", ["*.a.test", "*.b.test", "c.test", "c.test", "d.test", "e.test"])
    decision = host_ownership.decide([*greedy, *claims_of("shop", ["e.test"])], {}, frozenset())
    assert {use.host for use in decision.refused} == {"*.b.test", "e.test"}
    assert decision.records["shop"] == {"e.test"}


def test_hosts_of_routes_with_many_gateways_cost_a_bounded_amount(monkeypatch):
    monkeypatch.setattr(limits, "CLAIMED_USES", 1000)
    parents = [gateway(listener("http", 80), namespace="tenant", name=f"g{number}") for number in range(32)]
    references = [{"name": item["metadata"]["name"]} for item in parents]
    routes = [
        route(f"r{n:02}", hosts=[f"h{n}-{m}.test" for m in range(16)], parents=references, namespace="tenant")
        for n in range(60)
    ]
    metadata = {"name": ingress.CLASS, "annotations": {ingress_classes.EXCLUSIVE_HOSTS: "true"}}
    classes = ({"metadata": metadata, "spec": {"controller": ingress.CONTROLLER}},)
    objects = gateways.cluster(*parents, *routes).objects
    tracemalloc.start()
    try:
        decision = host_claims.decide((), classes, objects, ())
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 2 << 20
    assert "h0-0.test" in decision.records["tenant"] and "h59-0.test" not in decision.records["tenant"]


def test_uses_beyond_a_namespaces_limit_are_refused_but_shared_hosts_are_not(monkeypatch):
    monkeypatch.setattr(limits, "CLAIMED_USES", 2)
    greedy = claims_of("tenant", ["a.test", "a.test", "b.test", "c.test", "shared.test"])
    other = claims_of("shop", ["c.test"])
    refused = host_ownership.decide([*greedy, *other], {}, frozenset({"shared.test"})).refused
    assert refused and [claim for claim in (*greedy, *other) if claim.use in refused] == [greedy[3]]
