"""Checks of the CPython that `up` brings, for a new cluster and for an upgraded one."""

import base64
import contextlib
import http.client
import http.server
import json
import shlex
import ssl
import threading
import urllib.parse
from collections.abc import Iterator
from pathlib import Path

from kubeforge.software.bundle import cpython
from tests.e2e.cluster import Cluster, eventually
from tests.support import certs

_PYTHON = "/opt/kubeforge/venv/bin/python3 -I"
_TRUSTED = "/usr/local/share/ca-certificates/e2e.crt"
_DENIAL = "denied by the webhook with a public certificate"


def _api_servers(cluster: Cluster) -> list[str]:
    return [name for name in cluster.addresses if name.startswith(("cp", "node"))]


def check_services_run_on_our_python_with_its_own_libraries(cluster: Cluster) -> None:
    main_process = "/proc/$(systemctl show --value --property=MainPID kube-apiserver)"
    program = "import numpy, re2; print(open('/proc/self/maps').read())"
    script = f'cat {main_process}/maps; {_PYTHON} -c "{program}"'
    mapped = set(cluster.on(_api_servers(cluster)[0], script).split())
    for name in (f"/bin/python{cpython.VERSION}", "/libssl.so", "/libstdc++.so"):
        paths = [path for path in mapped if name in path]
        assert paths and all(path.startswith("/opt/kubeforge/packages/python-") for path in paths), name


class _Webhook(http.server.BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        response = {"uid": review.pop("request")["uid"], "allowed": False, "status": {"message": _DENIAL}}
        body = json.dumps(review | {"response": response}).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@contextlib.contextmanager
def _serve_webhook(address: str, pair: Path) -> Iterator[int]:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pair)
    with http.server.ThreadingHTTPServer((address, 0), _Webhook) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()


def check_webhook_without_ca_bundle_is_verified_with_the_machines_cas(
    cluster: Cluster, tmp_path: Path
) -> None:
    machines = _api_servers(cluster)
    address = cluster.addresses[machines[0]].rpartition(".")[0] + ".1"
    ca_key, key = certs.new_key(), certs.new_key()
    ca = certs.certificate("public CA", ca_key, ca=True)
    leaf = certs.certificate(
        "webhook", ca_key, issuer=ca.subject, public_key=key.public_key(), sans=[address]
    )
    (tmp_path / "pair.pem").write_bytes(certs.pem(leaf, key))
    has_ca = "import ssl; print(ssl.create_default_context().get_ca_certs())"
    for machine in machines:
        trust = f"echo {shlex.quote(certs.pem(ca).decode())} >{_TRUSTED}; update-ca-certificates"
        assert "'public CA'" in cluster.on(machine, f'{trust}; {_PYTHON} -c "{has_ca}"')
    with _serve_webhook(address, tmp_path / "pair.pem") as port:
        rule = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"]}
        webhook = {
            "name": "public.example.com",
            "clientConfig": {"url": f"https://{address}:{port}/"},
            "rules": [rule | {"resources": ["configmaps"]}],
            "matchConditions": [{"name": "ours", "expression": "object.metadata.name == 'public-ca'"}],
            "sideEffects": "None",
            "admissionReviewVersions": ["v1"],
        }
        kind = {"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration"}
        cluster.apply(kind | {"metadata": {"name": "public-ca"}, "webhooks": [webhook]}, namespace="default")
        try:
            create = ("-n", "default", "create", "configmap", "public-ca", "--dry-run=server")
            assert _DENIAL in eventually(lambda: cluster.try_kubectl(*create).stderr, what="the webhook")
        finally:
            cluster.kubectl("delete", "validatingwebhookconfiguration", "public-ca")


def check_client_certificate_of_another_ca_gets_401(cluster: Cluster, tmp_path: Path) -> None:
    """Without access to OpenSSL's symbols, the handshake would fail instead."""
    key = certs.new_key()
    (tmp_path / "pair.pem").write_bytes(certs.pem(certs.certificate("stranger", key), key))
    settings = cluster.client_settings
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=base64.b64decode(settings["certificate-authority-data"]).decode())
    context.load_cert_chain(tmp_path / "pair.pem")
    server = urllib.parse.urlsplit(settings["server"]).netloc
    with contextlib.closing(http.client.HTTPSConnection(server, context=context, timeout=30)) as connection:
        connection.request("GET", "/api")
        with connection.getresponse() as response:
            assert response.status == 401
