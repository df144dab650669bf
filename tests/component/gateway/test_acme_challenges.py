"""In a real HAProxy, cert-manager's HTTP-01 solver gets its one path, and changes nothing else."""

import pytest

from control_plane.lib.gateway import host_claims, ingress_classes
from control_plane.lib.gateway import ingress as ingress_compiler
from tests.component.gateway.proxy import Pod
from tests.component.gateway.tls import with_tls
from tests.support import gateways
from tests.support.gateways import gateway, listener, route, rule

HOST = "www.shop.example"
PATH = "/.well-known/acme-challenge/IV5HH5U4_A-Nr"
SOLVER = "cm-acme-http-solver-x7k2p"
GATEWAY = gateway(listener(allowedRoutes={"namespaces": {"from": "All"}}), namespace="edge", age=9)
PARENTS = [{"name": "web", "namespace": "edge"}]


@pytest.fixture(autouse=True)
def _solver_pod(proxy):
    proxy.class_annotations = {ingress_classes.EXCLUSIVE_HOSTS: "true"}
    proxy.pods[SOLVER] = Pod(SOLVER)


def ingress(host, paths=None, *, name="app", namespace="shop", **options):
    item = gateways.ingress(name, host, paths or {"/": "a"}, namespace=namespace, **options)
    item["spec"]["ingressClassName"] = "kubeforge"
    return item


def application_route(*hosts, namespace="shop"):
    return route("app", rule("a"), hosts=hosts, parents=PARENTS, namespace=namespace)


def solver_ingress(namespace="shop", path_type="Exact"):
    return ingress(
        HOST,
        {PATH: SOLVER},
        name="solver",
        namespace=namespace,
        path_type=path_type,
        age=5,
        whitelist_source_range="0.0.0.0/0,::/0",
    )


def solver_route(namespace="shop"):
    solver_rule = rule(SOLVER, path=PATH, kind="Exact")
    return route("solver", solver_rule, hosts=(HOST,), parents=PARENTS, namespace=namespace, age=5)


@pytest.mark.parametrize(
    ("application", "solver", "response"),
    [
        pytest.param(ingress("*.shop.example"), solver_ingress(), "a", id="wildcard"),
        pytest.param(ingress(""), solver_ingress(path_type="ImplementationSpecific"), "a", id="catch-all"),
        pytest.param(ingress("shop.example", server_alias=HOST), solver_ingress(), "a", id="alias"),
        pytest.param(ingress("shop.example", from_to_www_redirect="true"), solver_ingress(), "308", id="www"),
        pytest.param(application_route(HOST), solver_ingress(), "a", id="route-with-solver-ingress"),
        pytest.param(
            with_tls(ingress(HOST), "tls", HOST), solver_route(), "308", id="ingress-with-solver-route"
        ),
        pytest.param(application_route(), solver_route("edge"), "a", id="route-without-host"),
        pytest.param(application_route(HOST), solver_route("edge"), "a", id="route-of-tenant"),
        pytest.param(application_route("*.shop.example"), solver_route("edge"), "a", id="wildcard-of-tenant"),
    ],
)
def test_host_keeps_its_routing_during_a_challenge(proxy, application, solver, response):
    plan = proxy.serve_ingresses_and_gateways(GATEWAY, application, solver)
    assert [proxy.pod(path, HOST) for path in (PATH, "/")] == [SOLVER, response]
    assert [fault for fault in plan.faults if "Conflict" in fault.reason] == []


@pytest.mark.parametrize(
    "solver", [solver_ingress("tenant"), solver_route("tenant")], ids=["ingress", "route"]
)
@pytest.mark.parametrize("owned", [HOST, "*.shop.example"])
def test_other_namespace_cannot_answer_a_challenge_for_an_owned_host(proxy, solver, owned):
    proxy.serve_ingresses_and_gateways(GATEWAY, application_route(owned), solver)
    assert proxy.pod(PATH, HOST) == "a"


def test_gateway_cannot_answer_a_challenge_for_a_host_that_does_not_use_it(proxy):
    proxy.serve_ingresses_and_gateways(GATEWAY, ingress(HOST), solver_route("edge"))
    assert proxy.pod(PATH, HOST) == "a"


def test_solver_does_not_become_the_owner_of_a_free_host():
    metadata = {"name": "kubeforge", "annotations": {ingress_classes.EXCLUSIVE_HOSTS: "true"}}
    classes = [{"metadata": metadata, "spec": {"controller": ingress_compiler.CONTROLLER}}]
    objects = gateways.cluster(GATEWAY, solver_route("edge")).objects
    decision = host_claims.decide([solver_ingress()], classes, objects, [])
    assert (list(decision.refused), decision.records, decision.users) == ([], {}, {})


def test_path_in_the_applications_ingress_keeps_only_its_source_ranges(proxy):
    """cert-manager adds it if the Ingress has the annotation http01-edit-in-place."""

    def serve(**annotations):
        proxy.serve_ingresses_and_gateways(ingress(HOST, {PATH: SOLVER, "/": "a"}, **annotations))

    serve(rewrite_target="/other", backend_protocol="HTTPS", force_ssl_redirect="true")
    assert proxy.send_request(PATH, HOST)[1]["path"] == PATH
    serve(permanent_redirect="https://new.example/")
    assert [proxy.pod(path, HOST) for path in (PATH, "/")] == [SOLVER, "301"]
    serve(whitelist_source_range="192.0.2.0/24")
    assert proxy.pod(PATH, HOST) == "403"


def test_gateways_namespace_gets_only_the_challenge_of_a_tenants_host(proxy):
    other = route("other", rule("b", path="/login"), hosts=(HOST,), parents=PARENTS, namespace="edge", age=-1)
    proxy.serve_ingresses_and_gateways(GATEWAY, application_route(HOST), other, solver_route("edge"))
    assert [proxy.pod(path, HOST) for path in (PATH, "/login")] == [SOLVER, "a"]


def test_challenge_does_not_turn_a_default_backend_into_a_catch_all(proxy):
    """The policy in examples/ingress-hosts.yaml admits this Ingress, because its rule has a host."""
    item = solver_ingress()
    item["spec"]["defaultBackend"] = {"service": {"name": "a", "port": {"number": 80}}}
    plan = proxy.serve_ingresses_and_gateways(item)
    assert [proxy.pod(path, HOST) for path in (PATH, "/")] == [SOLVER, "a"]
    assert proxy.pod("/", "unknown.example") == "404"
    assert plan.host_users[""] == {HOST: ("shop",)}


def test_challenge_does_not_claim_the_www_counterpart_of_its_host(proxy):
    plan = proxy.serve_ingresses_and_gateways(ingress(HOST, {PATH: SOLVER}, from_to_www_redirect="true"))
    assert plan.host_users == {}


def test_older_of_two_equal_challenges_is_served(proxy):
    proxy.pods[f"{SOLVER}2"] = Pod("newer")
    newer = ingress(HOST, {PATH: f"{SOLVER}2"}, namespace="blog", age=1)
    proxy.serve_ingresses_and_gateways(newer, solver_ingress())
    assert proxy.pod(PATH, HOST) == SOLVER
