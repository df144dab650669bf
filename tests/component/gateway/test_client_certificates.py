"""Client certificate validation in a real HAProxy."""

import base64
import datetime
import http.client
import ssl
from pathlib import Path

import pytest

from control_plane.api.meta import Object, ObjectKey
from control_plane.lib.tls import certificates
from tests.component.gateway import objects
from tests.component.gateway.ingress_environment import IngressEnvironment
from tests.component.gateway.proxy import Proxy
from tests.support.gateways import ca_config_map, create_ca, gateway, listener, route, rule, tls_secret
from tests.support.waiting import eventually

ONE, TWO, SERVER = create_ca("one"), create_ca("two"), create_ca("h.example")
MORE = {
    "secrets": {ObjectKey("default", "shown"): tls_secret(SERVER.pair)},
    "config_maps": {
        ObjectKey("default", name): ca_config_map(ca) for name, ca in (("one", ONE), ("two", TWO))
    },
}


def frontend_validation(name: str, mode: str = "AllowValidOnly") -> Object:
    reference = {"group": "", "kind": "ConfigMap", "name": name}
    return {"validation": {"caCertificateRefs": [reference], "mode": mode}}


def tls_listener(port: int, protocol: str = "HTTPS") -> Object:
    tls = {"mode": "Terminate", "certificateRefs": [{"name": "shown"}]}
    return listener(f"port-{port}", port, protocol, tls=tls)


class Client:
    """A client with a large certificate from ``issuer``, if one is given."""

    def __init__(self, directory: Path, issuer: certificates.CertificateAuthority | None = None) -> None:
        self.context = ssl.create_default_context(cadata=SERVER.pair.certificate.decode())
        if issuer is not None:
            now, lifetime = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=1)
            names = tuple(f"{number}.visitors.example" for number in range(80))
            subject = certificates.Subject(common_name="visitor", sans=names)
            self.pair = certificates.issue_key_pair(subject, issuer, "ecdsa-p256", lifetime, now)
            file = directory / "visitor.pem"
            file.write_bytes(self.pair.certificate + self.pair.key)
            self.context.load_cert_chain(file)


@pytest.fixture(scope="module")
def clients(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Client]:
    directory = tmp_path_factory.mktemp("clients")
    return {"one": Client(directory, ONE), "two": Client(directory, TWO), "none": Client(directory)}


def admitted_clients(proxy: Proxy, clients: dict[str, Client], port: int) -> set[str]:
    admitted = set()
    for name, client in clients.items():
        try:
            if proxy.pod(port=port, context=client.context) == "a":
                admitted.add(name)
        except OSError as error:
            assert "alert" in str(error) or isinstance(error, ConnectionError), error
    return admitted


def test_client_without_certificate_from_port_ca_is_rejected(
    proxy: Proxy, clients: dict[str, Client]
) -> None:
    item = gateway(
        listener(), *(tls_listener(port) for port in (443, 8443, 9443, 7443)), tls_listener(6443, "TLS")
    )
    port_validations = {
        8443: frontend_validation("two"),
        9443: frontend_validation("two", "AllowInsecureFallback"),
        7443: {},
    }
    per_port = [{"port": port, "tls": tls} for port, tls in port_validations.items()]
    item["spec"]["tls"] = {"frontend": {"default": frontend_validation("one"), "perPort": per_port}}
    stream = route("s", rule("a"), kind="TLSRoute", hosts=("h.example",))
    proxy.serve(item, route("r", rule("a")), stream, **MORE)
    assert proxy.pod() == "a"
    admitted = {port: admitted_clients(proxy, clients, port) for port in (443, 8443, 9443, 7443, 6443)}
    all_clients = {"one", "two", "none"}
    assert admitted == {443: {"one"}, 8443: {"two"}, 9443: all_clients, 7443: all_clients, 6443: {"one"}}


def test_tls_session_of_open_port_cannot_be_resumed_on_mtls_port(
    proxy: Proxy, clients: dict[str, Client]
) -> None:
    """A client that resumes another port's TLS session would not present a certificate again."""
    item = gateway(tls_listener(443), tls_listener(8443))
    item["spec"]["tls"] = {
        "frontend": {"default": {}, "perPort": [{"port": 8443, "tls": frontend_validation("one")}]}
    }
    proxy.serve(item, route("r", rule("a")), **MORE)
    context = ssl.create_default_context(cadata=SERVER.pair.certificate.decode())
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    context.options |= ssl.OP_NO_TICKET
    with proxy.dial(443, context) as first:
        assert isinstance(first, ssl.SSLSocket)
        session = first.session
    with pytest.raises(ssl.SSLError, match="handshake failure"):
        proxy.dial(8443, context, session=session)


def test_mtls_listener_serves_once_its_ca_config_map_exists(ingress_env: IngressEnvironment) -> None:
    ca = ingress_env.server.authority
    ingress_env.secret("client-asked", *ca.issue("asked", usage="server", names=("asked.example",)))
    tls = {"certificateRefs": [{"name": "client-asked"}]}
    item = objects.gateway("asking", {"name": "https", "port": 8443, "protocol": "HTTPS", "tls": tls})
    item["spec"]["tls"] = {"frontend": {"default": frontend_validation("clients")}}
    ingress_env.create_service("asked", ingress_env.pod("asked"))
    ingress_env.make(item, objects.route("asked", "asked.example", "asked", "asking"))

    def listener_conditions() -> dict[str, str]:
        (listener,) = ingress_env.status("gateway", "asking").get("listeners") or [{"conditions": []}]
        return objects.condition_states(listener["conditions"])

    eventually(lambda: listener_conditions().get("Accepted") == "False NoValidCACertificate", "the status")
    assert listener_conditions()["ResolvedRefs"] == "False InvalidCACertificateRef"
    trusted = {"metadata": {"name": "clients"}, "data": {"ca.crt": Path(ca.cafile).read_text()}}
    assert ingress_env.admin.post("/api/v1/namespaces/default/configmaps", trusted).status == 201
    eventually(
        lambda: listener_conditions().get("Programmed") == "True Programmed", "the status with authorities"
    )
    context = ssl.create_default_context(cafile=str(ca.cafile))
    context.load_cert_chain(*ca.issue("visitor"))

    def is_served() -> bool:
        connection = http.client.HTTPConnection("asked.example", timeout=10)
        connection.sock = context.wrap_socket(ingress_env.dial(8443), server_hostname="asked.example")
        try:
            connection.request("GET", "/")
            return connection.getresponse().status == 200
        finally:
            connection.close()

    eventually(is_served, "a client with a certificate is served", 20, passing=(OSError,))


def test_client_cert_header_is_set_by_gateway_and_cannot_be_forged(
    proxy: Proxy, clients: dict[str, Client]
) -> None:
    """Source: RFC 9440."""
    item = gateway(listener(), tls_listener(443))
    item["spec"]["tls"] = {"frontend": {"default": frontend_validation("one", "AllowInsecureFallback")}}
    proxy.serve(item, route("r", rule("a")), **MORE)

    def client_cert_header(port: int, client: Client | None = None) -> str | None:
        """Returns the Client-Cert header that the pod gets. A large body leaves little room for headers."""
        context, body = client.context if client else None, b"x" * 100_000
        forged = {"Client_Cert": ":YQ==:", "Client_Cert_Chain": ":YQ==:"}
        status, response = proxy.send_request(port=port, context=context, method="POST", body=body, **forged)
        assert status == 200 and "client-cert-chain" not in response["headers"]
        value: str | None = response["headers"].get("client-cert")
        return value

    certificate = ssl.PEM_cert_to_DER_cert(clients["one"].pair.certificate.decode())
    assert client_cert_header(443, clients["one"]) == f":{base64.b64encode(certificate).decode()}:"
    assert [
        client_cert_header(443, clients["two"]),
        client_cert_header(443, clients["none"]),
        client_cert_header(80),
    ] == [None] * 3
