"""BackendTLSPolicies in a real HAProxy: pods that fail certificate verification get no requests."""

import ssl
from pathlib import Path
from typing import Any

from tests.component.gateway.ingress_environment import GATEWAY_API, IngressEnvironment
from tests.component.gateway.objects import condition_states, gateway, route
from tests.support.waiting import eventually


def backend_tls_policy(name: str, service: str, config_map: str, **validation: Any) -> dict[str, Any]:
    ca_reference = {"group": "", "kind": "ConfigMap", "name": config_map}
    spec = {
        "targetRefs": [{"group": "", "kind": "Service", "name": service}],
        "validation": {"hostname": "in.example", "caCertificateRefs": [ca_reference], **validation},
    }
    return {"kind": "BackendTLSPolicy", "metadata": {"name": name}, "spec": spec}


def test_backend_tls_policy_verifies_pod_certificate_ca_and_hostname(ingress_env: IngressEnvironment) -> None:
    ca = ingress_env.server.authority
    server_names: list[str | None] = []
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*ca.issue("in", usage="server", names=("in.example", "other.example")))
    context.sni_callback = lambda _, name, __: server_names.append(name)
    pod = ingress_env.pod("secure", context=context)
    config_maps = "/api/v1/namespaces/default/configmaps"
    trusted = Path(ca.cafile).read_text()
    assert (
        ingress_env.admin.post(config_maps, {"metadata": {"name": "ca"}, "data": {"ca.crt": trusted}}).status
        == 201
    )
    policies = {
        "proved": backend_tls_policy("proved", "proved", "ca"),
        "named": backend_tls_policy("named", "named", "ca", hostname="other.example"),
        "strange": backend_tls_policy("strange", "strange", "ca", hostname="strange.example"),
        "unknown": backend_tls_policy("unknown", "unknown", "none"),
    }
    for name in policies:
        ingress_env.create_service(name, pod)
    ingress_env.make(
        gateway("tls", {"name": "http", "port": 80, "protocol": "HTTP"}),
        *(route(name, f"{name}.example", name, "tls") for name in policies),
    )
    eventually(lambda: ingress_env.status("httproute", "unknown").get("parents"), "a status")
    ingress_env.make(*policies.values())
    ingress_env.wait_for_response_from("proved.example", "/", "secure")
    ingress_env.wait_for_response_from("named.example", "/", "secure")
    assert {"in.example", "other.example"} <= set(server_names)
    eventually(
        lambda: ingress_env.send_request("unknown.example")[0] == 500, "an error instead of plain text"
    )
    assert ingress_env.send_request("strange.example")[0] == 503

    def policy_conditions(name: str) -> dict[str, str]:
        stored = ingress_env.admin.get(f"{GATEWAY_API}/namespaces/default/backendtlspolicies/{name}").json
        ancestors = (stored.get("status") or {}).get("ancestors") or [{"conditions": []}]
        return condition_states(ancestors[0]["conditions"])

    accepted = {"Accepted": "True Accepted", "ResolvedRefs": "True ResolvedRefs"}
    rejected = {"Accepted": "False NoValidCACertificate", "ResolvedRefs": "False InvalidCACertificateRef"}
    eventually(lambda: policy_conditions("proved") == accepted, "the status")
    eventually(lambda: policy_conditions("unknown") == rejected, "the status of one without authorities")
    created = ingress_env.admin.post(config_maps, {"metadata": {"name": "none"}, "data": {"ca.crt": trusted}})
    assert created.status == 201, created.body
    ingress_env.wait_for_response_from("unknown.example", "/", "secure")


def test_gateway_presents_client_certificate_to_backends(ingress_env: IngressEnvironment) -> None:
    ca = ingress_env.server.authority
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=str(ca.cafile))
    context.load_cert_chain(*ca.issue("asking", usage="server", names=("in.example",)))
    context.verify_mode = ssl.CERT_REQUIRED
    ingress_env.create_service("asking", ingress_env.pod("asking", context=context))
    trusted = {"metadata": {"name": "asking"}, "data": {"ca.crt": Path(ca.cafile).read_text()}}
    assert ingress_env.admin.post("/api/v1/namespaces/default/configmaps", trusted).status == 201
    with_certificate = gateway(
        "known", {"name": "http", "port": 80, "protocol": "HTTP", "hostname": "known.example"}
    )
    with_certificate["spec"]["tls"] = {"backend": {"clientCertificateRef": {"name": "proof"}}}
    without_certificate = gateway(
        "other", {"name": "http", "port": 80, "protocol": "HTTP", "hostname": "other.example"}
    )
    ingress_env.make(
        with_certificate,
        without_certificate,
        route("known", "known.example", "asking", "known"),
        route("other", "other.example", "asking", "other"),
        backend_tls_policy("asking", "asking", "asking"),
    )

    def resolved_refs_condition() -> str | None:
        return condition_states(ingress_env.status("gateway", "known").get("conditions", [])).get(
            "ResolvedRefs"
        )

    eventually(lambda: resolved_refs_condition() == "False InvalidClientCertificateRef", "the status")
    ingress_env.secret("proof", *ca.issue("gateway"))
    ingress_env.wait_for_response_from("known.example", "/", "asking")
    eventually(lambda: resolved_refs_condition() == "True ResolvedRefs", "the status with the certificate")
    assert ingress_env.send_request("other.example")[0] in (502, 503)
