"""Client certificates and TLS passthrough of Ingresses, in a real HAProxy."""

import contextlib
import ssl
from urllib.parse import unquote

import pytest

from control_plane.api.meta import ObjectKey
from control_plane.lib.gateway import ingress_classes, ingress_selection
from tests.component.gateway.objects import ingress
from tests.component.gateway.tls import (
    OURS,
    THEIRS,
    ca_secret,
    client_tls_context,
    issue_certificate,
    request_outcome,
    with_tls,
)
from tests.support.gateways import tls_secret


def test_auth_tls_accepts_only_client_certificates_from_ca_of_that_host(proxy, tmp_path):
    ana, bob, revoked = (issue_certificate(name, OURS) for name in ("ana", "bob", "revoked"))
    secrets = {
        ObjectKey("default", "ca"): ca_secret(OURS, revoked),
        ObjectKey("default", "wildcard"): tls_secret(issue_certificate("any", OURS, sans=("*.example",))),
        ObjectKey("default", "rsa"): tls_secret(
            issue_certificate("cn", OURS, "rsa-2048", sans=("cn.example",))
        ),
    }
    required = ingress(
        "h.example", auth_tls_secret="default/ca", auth_tls_pass_certificate_to_upstream="true"
    )
    plan = proxy.serve_ingresses_and_gateways(
        with_tls(required, "wildcard", "*.example"),
        with_tls(
            ingress("cn.example", auth_tls_secret="ca", auth_tls_match_cn="CN=ana"), "rsa", "cn.example"
        ),
        ingress("optional.example", auth_tls_secret="ca", auth_tls_verify_client="optional"),
        ingress("*.wild.example", auth_tls_secret="ca"),
        ingress("open.wild.example"),
        secrets=secrets,
    )
    assert not plan.faults
    pairs = (ana, bob, None, revoked, issue_certificate("ana", THEIRS))
    rejected = ["no handshake"] * 2
    expected = {
        "cn.example": ["a", "403", "400", *rejected],
        "optional.example": ["a", "a", "a", *rejected],
        "x.wild.example": ["a", "a", "400", *rejected],
        "open.wild.example": ["a"] * 5,
        "h.example": ["a", "a", "400", *rejected],
    }
    actual = {
        host: [request_outcome(proxy, host, client_tls_context(tmp_path, pair)) for pair in pairs]
        for host in expected
    }
    assert actual == expected
    request_outcome(proxy, "h.example", client_tls_context(tmp_path, ana), Ssl_Client_Subject_Dn="CN=root")
    headers = proxy.pods["a"].received_requests[-1].headers
    names = ("verify", "subject-dn", "issuer-dn")
    assert [headers[f"ssl-client-{name}"] for name in names] == [["SUCCESS"], ["CN=ana"], ["CN=ours"]]
    assert unquote(headers["ssl-client-cert"][0]).encode() == ana.certificate


def test_auth_tls_cannot_be_bypassed_through_another_host_path_or_port(proxy, tmp_path):
    secrets = {ObjectKey("default", "ca"): ca_secret(OURS), ObjectKey("other", "ca"): ca_secret(THEIRS)}
    proxy.serve_ingresses_and_gateways(
        ingress("h.example", "/app", auth_tls_secret="ca"),
        ingress("h.example"),
        ingress("theirs.example", namespace="other", auth_tls_secret="ca"),
        secrets=secrets,
    )
    intruder = client_tls_context(tmp_path, issue_certificate("intruder", THEIRS))
    assert (request_outcome(proxy, "h.example", client_tls_context(tmp_path)), proxy.pod("/app")) == (
        "400",
        "400",
    )
    with proxy.dial(443, intruder, "theirs.example") as connection:
        connection.sendall(b"GET /app HTTP/1.1\r\nHost: h.example\r\n\r\n")
        assert connection.recv(12) == b"HTTP/1.1 421"
        session = connection.session
    with (
        contextlib.suppress(ssl.SSLError, ConnectionError),
        proxy.dial(443, intruder, "h.example", session) as resumed,
    ):
        resumed.sendall(b"GET /app HTTP/1.1\r\nHost: h.example\r\n\r\n")
        resumed.recv(12)
    assert proxy.pods["a"].received_requests == []


@pytest.mark.parametrize("secret_name", ["missing", "empty", "other/ca"])
def test_auth_tls_without_usable_ca_returns_403(proxy, tmp_path, secret_name):
    secrets = {ObjectKey("default", "empty"): {"data": {}}, ObjectKey("other", "ca"): ca_secret(OURS)}
    protected = ingress("h.example", "/app", auth_tls_secret=secret_name)
    proxy.serve_ingresses_and_gateways(ingress("h.example"), protected, secrets=secrets)
    assert (
        request_outcome(proxy, "h.example", client_tls_context(tmp_path, issue_certificate("ana", OURS)))
        == "403"
    )


def test_ssl_passthrough_forwards_tls_to_pod_unless_access_is_restricted(proxy, tmp_path):
    pair = issue_certificate("pod", OURS, usages=("server",), sans=("h.example",))
    (tmp_path / "pod.pem").write_bytes(pair.certificate + pair.key)
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(tmp_path / "pod.pem")
    proxy.pods["b"].socket = server.wrap_socket(proxy.pods["b"].socket, server_side=True)
    plan = proxy.serve_ingresses_and_gateways(
        ingress("h.example", service="b", ssl_passthrough="true"),
        ingress("closed.example", service="b", ssl_passthrough="true", allowlist_source_range="192.0.2.1"),
        ingress("plain.example"),
    )
    assert (
        request_outcome(proxy, "h.example", ssl.create_default_context(cadata=OURS.pair.certificate.decode()))
        == "b"
    )
    assert request_outcome(proxy, "closed.example", client_tls_context(tmp_path)) == "403"
    assert request_outcome(proxy, "plain.example", client_tls_context(tmp_path)) == "a"
    headers = proxy.pods["a"].received_requests[-1].headers
    assert (headers["x-forwarded-for"], headers["x-forwarded-scheme"]) == (["127.0.0.1"], ["https"])
    assert [error.reason for error in plan.faults] == ["UnsupportedProtection"]


def test_auth_tls_secret_of_another_namespace_works_only_if_the_administrator_lists_it(proxy, tmp_path):
    secrets = {ObjectKey("pki", "staff"): ca_secret(OURS), ObjectKey("pki", "other"): ca_secret(OURS)}
    items = [ingress(f"{name}.example", auth_tls_secret=f"pki/{name}") for name in ("staff", "other")]
    proxy.class_annotations = {ingress_classes.SHARED_CLIENT_CAS: "pki/staff"}
    (fault,) = proxy.serve_ingresses_and_gateways(*items, secrets=secrets).faults
    assert "pki/other" in fault.message and "gateway.shared_client_cas" in fault.message
    context = client_tls_context(tmp_path, issue_certificate("ana", OURS))
    assert request_outcome(proxy, "staff.example", context) == "a"
    assert request_outcome(proxy, "staff.example", client_tls_context(tmp_path)) == "400"
    assert request_outcome(proxy, "other.example", context) == "403"
    ingress_class = {
        "metadata": {"name": "kubeforge", "annotations": proxy.class_annotations},
        "spec": {"controller": ingress_classes.CONTROLLER},
    }
    assert ingress_selection.all_secrets(items, [ingress_class]) == {ObjectKey("pki", "staff")}
