"""BackendTLSPolicies: which one applies, which are rejected and why, and the effect on requests."""

from typing import Any

import pytest

from control_plane.api.meta import Object, ObjectKey
from control_plane.lib.gateway import gateway_api
from control_plane.lib.gateway.model import Tls
from tests.support.gateways import (
    build_object,
    cluster,
    create_ca,
    gateway,
    listener,
    route,
    rule,
    tls_secret,
)

PODS = {"a": [("10.0.0.1", 8443)]}
SYSTEM = {"wellKnownCACertificates": "System"}


def backend_tls_policy(name: str, *, age: int = 0, section: str = "", **validation: Any) -> Object:
    target = {"group": "", "kind": "Service", "name": "a", **({"sectionName": section} if section else {})}
    return build_object(
        "BackendTLSPolicy",
        name,
        {"targetRefs": [target], "validation": {"hostname": "a.example", **validation}},
        age=age,
    )


def ca_certificate_refs(name: str = "authority", kind: str = "ConfigMap") -> Object:
    return {"caCertificateRefs": [{"group": "", "kind": kind, "name": name}]}


def plan_with_policy_reasons(
    *objects: Object, text: str | None = None
) -> tuple[gateway_api.Outcome, dict[str, str]]:
    """Returns the plan and each policy's condition reasons. The ConfigMap ``authority`` holds ``text``."""
    maps = {} if text is None else {ObjectKey("default", "authority"): {"data": {"ca.crt": text}}}
    outcome = gateway_api.build_plan(
        cluster(gateway(listener()), route("r", rule("a")), *objects, services=PODS, config_maps=maps)
    )
    policy_reasons = {
        verdict.policy["metadata"]["name"]: " ".join(state.reason for state in states.values())
        for verdict in outcome.policies
        for _, states in verdict.gateways
    }
    return outcome, policy_reasons


def test_oldest_backend_tls_policy_wins_conflict() -> None:
    outcome, policy_reasons = plan_with_policy_reasons(
        backend_tls_policy("old", age=5, **SYSTEM), backend_tls_policy("new", hostname="b.example", **SYSTEM)
    )
    assert policy_reasons == {"old": "Accepted ResolvedRefs", "new": "Conflicted ResolvedRefs"}
    assert [backend.tls for backend in outcome.plan.backends] == [Tls("a.example")]


@pytest.mark.parametrize(
    ("validation", "reasons"),
    [
        pytest.param(
            ca_certificate_refs("other"), "NoValidCACertificate InvalidCACertificateRef", id="no-config-map"
        ),
        pytest.param(
            ca_certificate_refs(), "NoValidCACertificate InvalidCACertificateRef", id="no-certificate"
        ),
        pytest.param(ca_certificate_refs(kind="Secret"), "NoValidCACertificate InvalidKind", id="kind"),
        pytest.param({"wellKnownCACertificates": "a.example/b"}, "Invalid ResolvedRefs", id="unknown"),
        pytest.param(
            {**SYSTEM, "subjectAltNames": [{"type": "URI", "uri": "spiffe://a/b"}]},
            "Invalid ResolvedRefs",
            id="uri",
        ),
        pytest.param(
            {**SYSTEM, "subjectAltNames": [{"type": "Hostname", "hostname": "b.example"}]},
            "Invalid ResolvedRefs",
            id="other-name",
        ),
        pytest.param({**SYSTEM, "hostname": "a b"}, "Invalid ResolvedRefs", id="no-host"),
    ],
)
def test_rejected_backend_tls_policy_never_falls_back_to_plaintext(validation: Object, reasons: str) -> None:
    younger = backend_tls_policy("younger", **SYSTEM)
    outcome, policy_reasons = plan_with_policy_reasons(
        backend_tls_policy("refused", age=5, **validation), younger, text="nothing"
    )
    assert policy_reasons["refused"] == reasons and policy_reasons["younger"].startswith("Conflicted")
    assert [backend.name for backend in outcome.plan.backends] == ["_invalid"]
    assert outcome.routes[0].parents[0][1]["ResolvedRefs"].is_true


def test_one_valid_ca_ref_suffices_and_invalid_one_is_reported() -> None:
    refs = [*ca_certificate_refs("other")["caCertificateRefs"], *ca_certificate_refs()["caCertificateRefs"]]
    outcome, policy_reasons = plan_with_policy_reasons(
        backend_tls_policy("p", caCertificateRefs=refs),
        text=f"# mine\n{create_ca().pair.certificate.decode()}",
    )
    assert policy_reasons == {"p": "Accepted InvalidCACertificateRef"}
    (pem,) = [ca.pem for ca in outcome.plan.authorities]
    assert pem.startswith(b"-----BEGIN") and outcome.plan.backends[0].tls


def test_backend_tls_policy_for_unknown_port_is_target_not_found() -> None:
    outcome, policy_reasons = plan_with_policy_reasons(backend_tls_policy("p", section="none", **SYSTEM))
    assert policy_reasons == {"p": "TargetNotFound ResolvedRefs"} and outcome.plan.backends[0].tls is None


def test_backend_tls_applies_to_terminated_but_not_passthrough_traffic() -> None:
    outcome = gateway_api.build_plan(
        cluster(
            gateway(
                listener("end", 8443, "TLS", tls={"mode": "Terminate", "certificateRefs": [{"name": "s"}]}),
                listener("pass", 9443, "TLS", tls={"mode": "Passthrough"}),
            ),
            route("r", rule("a"), kind="TLSRoute", hosts=("h.example",)),
            backend_tls_policy("p", **SYSTEM),
            services=PODS,
            secrets={ObjectKey("default", "s"): tls_secret(create_ca("h.example").pair)},
        )
    )
    tls_by_backend = {backend.name: backend.tls for backend in outcome.plan.backends}
    backends_by_path = {
        frontend.protocol: tls_by_backend[frontend.places[-1].target] for frontend in outcome.plan.frontends
    }
    assert backends_by_path == {"terminate": Tls("a.example"), "passthrough": None}


PROOF = ObjectKey("default", "proof")


def gateway_with_client_certificate(name: str = "web", **reference: str) -> Object:
    """A Gateway that presents a client certificate to backend pods."""
    item = gateway(listener(), name=name)
    item["spec"]["tls"] = {"backend": {"clientCertificateRef": {"name": "proof", **reference}}}
    return item


def test_each_gateway_presents_its_own_backend_client_certificate() -> None:
    parents = [{"name": "web"}, {"name": "plain"}]
    outcome = gateway_api.build_plan(
        cluster(
            gateway_with_client_certificate(),
            gateway(listener(port=81), name="plain"),
            route("r", rule("a"), rule("b", path="/b"), parents=parents),
            backend_tls_policy("p", **SYSTEM),
            services={**PODS, "b": []},
            secrets={PROOF: tls_secret(create_ca().pair)},
        )
    )
    tls_by_backend = {backend.name: backend.tls for backend in outcome.plan.backends}
    backends_by_path = {
        frontend.port: {
            path.path: tls_by_backend[path.choices[0].target] for path in frontend.places[0].paths
        }
        for frontend in outcome.plan.frontends
    }
    assert backends_by_path == {
        80: {"/": Tls("a.example", certificate="default_proof"), "/b/": None},
        81: {"/": Tls("a.example"), "/b/": None},
    }
    assert [certificate.name for certificate in outcome.plan.certificates] == ["default_proof"]
    assert {verdict.states["ResolvedRefs"].reason for verdict in outcome.gateways} == {"ResolvedRefs"}


@pytest.mark.parametrize("first", ["web", "plain"])
def test_shared_frontend_uses_client_certificate_of_routes_first_parent(first: str) -> None:
    parents = [{"name": name} for name in sorted(("web", "plain"), key=lambda parent: parent != first)]
    objects = (
        gateway_with_client_certificate(),
        gateway(listener(), name="plain"),
        route("r", rule("a"), parents=parents),
        backend_tls_policy("p", **SYSTEM),
    )
    plan = gateway_api.build_plan(
        cluster(*objects, services=PODS, secrets={PROOF: tls_secret(create_ca().pair)})
    ).plan
    tls_by_backend = {backend.name: backend.tls for backend in plan.backends}
    (path,) = plan.frontends[0].places[0].paths
    assert tls_by_backend[path.choices[0].target] == Tls(
        "a.example", certificate="default_proof" * (first == "web")
    )


@pytest.mark.parametrize(
    ("reference", "found", "reason"),
    [
        pytest.param({}, {}, "InvalidClientCertificateRef", id="no-secret"),
        pytest.param({}, {"data": {}}, "InvalidClientCertificateRef", id="no-certificate"),
        pytest.param({"kind": "ConfigMap"}, {}, "InvalidClientCertificateRef", id="kind"),
        pytest.param({"namespace": "other"}, {}, "RefNotPermitted", id="no-grant"),
    ],
)
def test_gateway_with_missing_client_certificate_serves_and_reports_it(
    reference: dict[str, str], found: Object, reason: str
) -> None:
    secrets = {PROOF: found} if found else {}
    item = gateway_with_client_certificate(**reference)
    outcome = gateway_api.build_plan(cluster(item, route("r", rule("a")), services=PODS, secrets=secrets))
    states = {kind: state.reason for kind, state in outcome.gateways[0].states.items()}
    assert states == {"Accepted": "Accepted", "Programmed": "Programmed", "ResolvedRefs": reason}
    assert gateway_api.secrets_of(cluster(item).objects) == (set() if reference else {PROOF})
