"""An HA cluster at a site whose servers all have certificates from the company's CA."""

import contextlib
import functools
import hashlib
import http.server
import json
import ssl
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import jwt
import pytest
import yaml

from tests.e2e import killing
from tests.e2e.cluster import Cluster, container, copy_inventory, eventually, idle_pod, pod
from tests.support import certs, log_stores, minio, registry

HOST = "10.82.47.1"
MANIFEST = b"{apiVersion: v1, kind: ConfigMap, metadata: {name: downloaded, namespace: default}}"
MANIFEST += f"  # Not in the cache of an earlier run: {time.time()}".encode()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    inventory = copy_inventory("local.yml", name="e2e-trust", network="10.82.47.0/24")
    settings, groups = inventory["all"]["vars"]["kubeforge"], inventory["all"]["children"]
    del groups["load_balancer"], groups["workers"]["hosts"]["w2"], settings["gateway"]
    settings["api"] = {"vip": "10.82.47.9"}
    cluster = Cluster(tmp_path_factory.mktemp("trust"), "e2e-trust", inventory)
    try:
        cluster.up()
        yield cluster
    finally:
        cluster.down()


@pytest.fixture
def site(cluster: Cluster, tmp_path: Path) -> Iterator[SimpleNamespace]:
    ca_key, key = certs.new_key(), certs.new_key()
    ca = certs.certificate("Company CA", ca_key, ca=True)
    (cluster.inventory.parent / "company-ca.crt").write_bytes(certs.pem(ca).replace(b"\n", b"\r\n"))
    leaf = certs.certificate(HOST, ca_key, issuer=ca.subject, public_key=key.public_key(), sans=[HOST])
    pair = (tmp_path / "public.crt", tmp_path / "private.key")
    for path, item in zip(pair, (leaf, key), strict=True):
        path.write_bytes(certs.pem(item))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*pair)
    (files := tmp_path / "files/.well-known").mkdir(parents=True)
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=files.parent)
    with contextlib.ExitStack() as stack:
        web = stack.enter_context(http.server.ThreadingHTTPServer((HOST, 0), handler))
        web.socket = context.wrap_socket(web.socket, server_side=True, do_handshake_on_connect=False)
        threading.Thread(target=web.serve_forever, daemon=True).start()
        stack.callback(web.shutdown)
        url = f"https://{HOST}:{web.server_port}"
        (files.parent / "app.yaml").write_bytes(MANIFEST)
        (files / "openid-configuration").write_text(json.dumps({"issuer": url, "jwks_uri": f"{url}/keys"}))
        public_key = jwt.algorithms.ECAlgorithm.to_jwk(key.public_key(), as_dict=True)
        (files.parent / "keys").write_text(json.dumps({"keys": [public_key]}))
        images = stack.enter_context(contextlib.closing(registry.Registry(0, pair, address=HOST)))
        for name in ("first", "second"):
            images.add(name, "1", next(cluster.state.glob("bundle/*/images/busybox.tar")))
        claims = {"iss": url, "aud": "k8s", "sub": "ann", "exp": time.time() + 7200}
        yield SimpleNamespace(
            url=url,
            registry=images.host,
            token=jwt.encode(claims, jwt.Key.load(certs.pem(key), "ES256"), "ES256"),
            logs=stack.enter_context(contextlib.closing(log_stores.Loki(HOST, 0, context))),
            s3=stack.enter_context(minio.serve(tmp_path / "minio", HOST, certificates=tmp_path)),
        )


def write_settings(cluster: Cluster, **settings) -> None:
    inventory = yaml.safe_load(cluster.inventory.read_text())
    inventory["all"]["vars"]["kubeforge"] = cluster.settings | settings
    cluster.inventory.write_text(yaml.safe_dump(inventory))


def test_one_setting_makes_everything_trust_the_company_until_it_is_removed(
    cluster, site, monkeypatch
) -> None:
    monkeypatch.setenv("KUBEFORGE_PASSPHRASE", "for the backups")
    monkeypatch.setenv("no_proxy", HOST)
    flags = {"oidc-issuer-url": site.url, "oidc-client-id": "k8s", "oidc-signing-algs": "ES256"}
    manifest = {"url": f"{site.url}/app.yaml", "sha256": hashlib.sha256(MANIFEST).hexdigest()}
    settings = {
        "addons": [{"name": "app", "manifests": [manifest]}],
        "backup": {"target": f"s3://{minio.BUCKET}/trust", "s3": site.s3},
        "logs": {"store": "loki", "url": f"https://{HOST}:{site.logs.port}"},
        "component_flags": {"kube-apiserver": flags},
    }
    apt_download = f"/usr/lib/apt/apt-helper download-file {site.url}/app.yaml /tmp/app.yaml 2>&1"
    cluster.apply(idle_pod("bystander"), namespace="default")
    cluster.wait("pod/bystander", condition="condition=Ready", namespace="default")
    write_settings(cluster, **settings)
    refusal = cluster.kubeforge("up", seconds=600, expect=None)
    assert refusal.returncode and "set trusted_cas" in refusal.stderr

    write_settings(cluster, trusted_cas="{{ lookup('file', 'company-ca.crt') }}", **settings)
    print(cluster.kubeforge("plan", seconds=600, expect=2).stdout)
    killing.kill_at_random_step(cluster, "up", steps=3, after="changed: containerd")
    print(cluster.up())

    assert cluster.get("configmap", "downloaded", namespace="default")
    cluster.apply(
        pod("first", container("sleep", "1d", image=f"{site.registry}/first:1")), namespace="default"
    )
    cluster.wait("pod/first", condition="condition=Ready", namespace="default")
    review = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": site.token}}
    assert f"{site.url}#ann" in cluster.kubectl("create", "-f", "-", "-o", "json", text=json.dumps(review))
    eventually(lambda: site.logs.lines, what="logs")
    cluster.on("cp1", "systemctl start cluster-backup", seconds=300)
    saved = cluster.kubeforge("backup", "--list").stdout.split()[-1]
    assert saved.startswith("s3://") and "is intact" in cluster.kubeforge("backup", "--verify", saved).stdout
    cluster.on("w1", f"{apt_download} && rm /tmp/app.yaml")
    assert set(cluster.changes(cluster.up()).values()) == {0}

    write_settings(cluster)
    print(cluster.up("--yes"))
    assert "NOT trusted" in cluster.on("w1", apt_download, expect=100)
    cluster.on("w1", "! ls -d /etc/kubeforge-cas && ! grep -rs kubeforge-cas /etc/systemd /etc/apt")
    cluster.apply(pod("second", container("true", image=f"{site.registry}/second:1")), namespace="default")
    eventually(lambda: "unknown authority" in cluster.kubectl("events"), what="the refusal of the registry")
    (status,) = cluster.get("pod", "bystander", namespace="default")["status"]["containerStatuses"]
    assert status["restartCount"] == 0
