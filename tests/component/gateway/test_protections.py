"""In a real HAProxy, a protection that an Ingress asks for is met, or its requests fail."""

import base64
import ssl

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from control_plane.api.meta import ObjectKey
from control_plane.lib.gateway import ingress_selection
from control_plane.lib.tls import certificates
from kubeforge.config.gateway import GatewaySettings
from tests.component.gateway.objects import ingress
from tests.component.gateway.tls import (
    DAY,
    NOW,
    OURS,
    THEIRS,
    ca_secret,
    client_tls_context,
    issue_certificate,
    request_outcome,
    with_tls,
)
from tests.support.gateways import tls_secret

CHALLENGE = "/.well-known/acme-challenge/token"


def test_tls_host_without_a_usable_secret_serves_only_acme_challenges_over_http(proxy, tmp_path):
    secrets = {ObjectKey("default", "invalid"): {"data": {"tls.crt": "AAAA", "tls.key": "AAAA"}}}
    names = ("missing", "invalid", "")
    hosts = [f"{name or 'unnamed'}.example" for name in names]
    too_large = with_tls(ingress("large.example", "/large"), "missing", "large.example")
    too_large["metadata"]["annotations"] = {f"note-{number}": "" for number in range(10_000)}
    proxy.serve_ingresses_and_gateways(
        *(with_tls(ingress(host), name, host) for name, host in zip(names, hosts, strict=True)),
        ingress(hosts[0], CHALLENGE, "b"),
        ingress(hosts[1], CHALLENGE, "b", whitelist_source_range="0.0.0.0/0,::/0"),
        *(too_large, ingress("large.example")),
        secrets=secrets,
    )
    assert [proxy.pod("/login", host) for host in (*hosts, "large.example")] == ["308"] * 4
    assert [proxy.pod(CHALLENGE, host) for host in hosts] == ["b", "b", "308"]
    assert request_outcome(proxy, hosts[0], client_tls_context(tmp_path)) == "a"


def serve_tls(pod, directory, pair, **options):
    (directory / "pod.pem").write_bytes(pair.certificate + pair.key)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "pod.pem")
    for name, value in options.items():
        setattr(context, name, value)
    pod.socket = context.wrap_socket(pod.socket, server_side=True)
    return context


def test_proxy_ssl_annotations_verify_the_backend_or_close_the_path(proxy, tmp_path):
    pair = issue_certificate("pod", OURS, usages=("server",), sans=("b.default.svc", "pod.test"))
    context = serve_tls(proxy.pods["b"], tmp_path, pair, maximum_version=ssl.TLSVersion.TLSv1_2)
    context.set_ciphers("ECDHE+AES128")
    mutual = serve_tls(proxy.pods["c"], tmp_path, pair, verify_mode=ssl.CERT_REQUIRED)
    mutual.load_verify_locations(cadata=OURS.pair.certificate.decode())
    client = {"data": ca_secret(OURS)["data"] | tls_secret(issue_certificate("gateway", OURS))["data"]}
    secrets = {"ours": ca_secret(OURS), "theirs": ca_secret(THEIRS), "client": client, "empty": {}}
    cases = [
        ("b", {"secret": "default/ours", "verify": "on"}),
        (
            "b",
            {"secret": "ours", "verify": "on", "name": "pod.test", "server_name": "on", "verify_depth": "1"},
        ),
        ("503", {"secret": "ours", "verify": "on", "name": "other.test"}),
        ("503", {"secret": "theirs", "verify": "on"}),
        ("b", {"secret": "theirs", "verify": "off"}),
        ("503", {"verify": "on"}),
        ("403", {"secret": "missing", "verify": "on"}),
        ("403", {"secret": "empty", "verify": "on"}),
        ("b", {"protocols": "TLSv1 TLSv1.2", "ciphers": "ECDHE+AES128"}),
        ("503", {"protocols": "TLSv1.3"}),
        ("503", {"ciphers": "ECDHE+AES256"}),
        ("c", {"secret": "client", "verify": "on", "name": "pod.test"}),
    ]
    ingresses = [
        ingress(
            f"{number}.example",
            service="c" if expected == "c" else "b",
            backend_protocol="HTTPS",
            **{f"proxy_ssl_{name}": value for name, value in annotations.items()},
        )
        for number, (expected, annotations) in enumerate(cases)
    ]
    plain = ingress("plain.example", proxy_ssl_verify="on", proxy_ssl_secret="ours")
    proxy.serve_ingresses_and_gateways(
        *ingresses, plain, secrets={ObjectKey("default", name): data for name, data in secrets.items()}
    )
    actual = [(proxy.pod(host=f"{number}.example"), case[1]) for number, case in enumerate(cases)]
    assert actual == cases and proxy.pod(host="plain.example") == "403"
    assert ingress_selection.referenced_secrets(ingresses[0]) == [ObjectKey("default", "ours")]


def chains(root_key):
    """Returns a root's Secret, and certificates that are 0, 1 and 2 intermediate CAs away from it."""

    def issue(name, key, issuer, issuer_key, *, is_ca):
        subject, issuer = (x509.Name.from_rfc4514_string(f"CN={text}") for text in (name, issuer))
        builder = x509.CertificateBuilder(issuer, subject, key.public_key(), 7, NOW - DAY, NOW + DAY)
        builder = builder.add_extension(x509.BasicConstraints(is_ca, None), critical=True)
        return builder.sign(issuer_key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)

    root, pairs = issue("ca0", root_key, "ca0", root_key, is_ca=True), []
    issuer_key, chain = root_key, b""
    for depth in range(3):
        key, next_key = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))
        pem = key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        leaf = issue("pod.test", key, f"ca{depth}", issuer_key, is_ca=False)
        pairs.append(certificates.Pair(certificate=leaf + chain, key=pem))
        chain = issue(f"ca{depth + 1}", next_key, f"ca{depth}", issuer_key, is_ca=True) + chain
        issuer_key = next_key
    return {"data": {"ca.crt": base64.b64encode(root).decode()}}, pairs


@pytest.mark.parametrize("algorithm", ["rsa", "ecdsa"])
def test_verify_depth_limits_the_chains_of_clients_and_backends(proxy, tmp_path, algorithm):
    secret, pairs = chains(
        rsa.generate_private_key(65537, 2048)
        if algorithm == "rsa"
        else ec.generate_private_key(ec.SECP384R1())
    )
    serve_tls(proxy.pods["b"], tmp_path, pairs[1])
    backend = {"backend_protocol": "HTTPS", "proxy_ssl_verify": "on", "proxy_ssl_name": "pod.test"}
    depths = ("0", "1", "2", "")
    plan = proxy.serve_ingresses_and_gateways(
        *(
            ingress(f"in{depth}.example", auth_tls_secret="ca", auth_tls_verify_depth=depth)
            for depth in depths
        ),
        *(
            ingress(
                f"out{depth}.example",
                "/",
                "b",
                proxy_ssl_secret="ca",
                proxy_ssl_verify_depth=depth,
                **backend,
            )
            for depth in depths
        ),
        secrets={ObjectKey("default", "ca"): secret},
    )
    accepted = [
        [
            request_outcome(proxy, f"in{depth}.example", client_tls_context(tmp_path, pair)) == "a"
            for pair in pairs
        ]
        for depth in depths
    ]
    assert not plan.faults and accepted == [[True, False, False], [True, True, False], [True] * 3, [True] * 3]
    assert [proxy.pod(host=f"out{depth}.example") for depth in depths] == ["503", "b", "b", "b"]


def test_ssl_passthrough_that_is_not_possible_is_not_decrypted_instead(proxy, tmp_path):
    proxy.serve_ingresses_and_gateways(
        ingress("limited.example", ssl_passthrough="true", allowlist_source_range="127.0.0.1"),
        ingress("*.wild.example", ssl_passthrough="true"),
    )
    context = client_tls_context(tmp_path)
    assert [request_outcome(proxy, host, context) for host in ("limited.example", "a.wild.example")] == [
        "403"
    ] * 2


def test_host_namespaces_shares_a_host_only_between_the_listed_namespaces(proxy):
    proxy.class_annotations = GatewaySettings(
        host_namespaces={"h.example": ("shop", "blog")}
    ).class_annotations
    proxy.serve_ingresses_and_gateways(
        ingress("h.example", "/login", "c", namespace="intruder"),
        ingress("h.example", "/blog", "b", namespace="blog"),
        ingress("h.example", namespace="shop"),
    )
    assert [proxy.pod(path) for path in ("/", "/blog", "/login")] == ["a", "b", "a"]
