"""One command brings back a deleted namespace with a chart, PostgreSQL and an operator's custom resources."""

import base64
import contextlib
import json
import re
import shlex
import threading
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from kubeforge.state import encryption
from tests.e2e.cluster import Cluster, Object, copy_inventory, eventually, run, service, web_deployment
from tests.support import releases
from tests.support.notification_receiver import receiving
from tests.volumes import database

NAME, PREFIX, WEB_PORT = "namespace", "10.90.48", 30080
HELM = Path(__file__).parents[2] / ".cache/bin/helm-4.3"
CRD = {
    "apiVersion": "apiextensions.k8s.io/v1",
    "kind": "CustomResourceDefinition",
    "metadata": {"name": "accounts.example.com"},
    "spec": {
        "group": "example.com",
        "scope": "Namespaced",
        "names": {"plural": "accounts", "kind": "Account"},
        "versions": [
            {
                "name": "v1",
                "served": True,
                "storage": True,
                "subresources": {"status": {}},
                "schema": {
                    "openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
                },
            }
        ],
    },
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    directory = tmp_path_factory.mktemp(NAME)
    database.write_image(directory / "postgres.tar")
    inventory = copy_inventory("single.yml", name=NAME, network=f"{PREFIX}.0/24")
    with releases.software_settings() as software, pytest.MonkeyPatch.context() as environment:
        inventory["all"]["vars"]["kubeforge"] |= {
            "backup": {"schedule": "0 3 1 1 *", "volumes": True},
            "software": software,
            "images": {"archives": ["postgres.tar"]},
        }
        environment.setenv(encryption.PASSPHRASE_VARIABLE, "correct horse")
        new_cluster = Cluster(directory, NAME, inventory)
        try:
            new_cluster.up()
            yield new_cluster
        finally:
            new_cluster.down()


def helm(cluster: Cluster, command: str, chart: Path, color: str) -> None:
    options = ("-n", "shop", f"--set=color={color}", f"--kubeconfig={cluster.kubeconfig}")
    run(HELM, command, "shop", chart, *options, environment={"HOME": str(chart.parent)})


def write_chart(chart: Path) -> None:
    settings = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "settings"}}
    objects = [*database.objects(), settings | {"data": {"color": "{{ .Values.color }}"}}]
    (chart / "templates").mkdir(parents=True)
    (chart / "Chart.yaml").write_text("apiVersion: v2\nname: shop\nversion: 1.0.0\n")
    (chart / "templates/all.yaml").write_text(yaml.safe_dump_all(json.loads(json.dumps(objects))))


def act_as_operator(cluster: Cluster) -> None:
    """Give an Account its status and its Secret."""
    cluster.apply(
        {"apiVersion": "example.com/v1", "kind": "Account", "metadata": {"name": "app"}}, namespace="shop"
    )
    status = json.dumps({"status": {"id": "7"}})
    cluster.kubectl(
        "-n", "shop", "patch", "account/app", "--subresource=status", "--type=merge", "-p", status
    )
    uid = cluster.get("account", "app", namespace="shop")["metadata"]["uid"]
    owner = {"apiVersion": "example.com/v1", "kind": "Account", "name": "app", "uid": uid, "controller": True}
    metadata = {"name": "app", "ownerReferences": [owner]}
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": {"password": "one"}}
    cluster.apply(secret, namespace="shop")


def versions(cluster: Cluster) -> dict[str, str]:
    items: list[Object] = cluster.get("deployments,pods,services,configmaps", namespace="blog")["items"]
    return {item["metadata"]["uid"]: item["metadata"]["resourceVersion"] for item in items}


def fetch(address: str) -> str:
    """Returns the error, if there is one."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(f"http://{address}:{WEB_PORT}/", timeout=10):
            return ""
    except OSError as error:
        return str(error)


@contextlib.contextmanager
def serving(address: str) -> Iterator[None]:
    eventually(lambda: fetch(address), lambda error: not error, seconds=120, what="the blog")
    stop, outcomes, deadline = threading.Event(), list[str](), time.monotonic() + 1200

    def keep_fetching() -> None:
        while not stop.wait(0.2) and time.monotonic() < deadline:
            outcomes.append(fetch(address))

    thread = threading.Thread(target=keep_fetching)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()
    assert set(outcomes) == {""}


@pytest.mark.long
def test_deleted_namespace_returns_with_every_row_while_another_serves(
    cluster: Cluster, tmp_path: Path
) -> None:
    address, chart = cluster.addresses["node1"], tmp_path / "chart"
    for namespace in ("shop", "blog"):
        cluster.kubectl("create", "namespace", namespace)
    ports = [{"port": 80, "targetPort": 9376, "nodePort": WEB_PORT}]
    cluster.apply(
        web_deployment("web", 1), service("web", type="NodePort", ports=ports), CRD, namespace="blog"
    )
    cluster.wait("crd/accounts.example.com", condition="condition=Established")
    write_chart(chart)
    helm(cluster, "install", chart, "blue")
    act_as_operator(cluster)
    client = database.Client(address)
    client.query("create table rows (id int primary key, text text)")
    with client.writing():
        saved_rows = list(client.acknowledged)
        cluster.kubeforge("backup", str(tmp_path / "backup.tar"), "--volumes", seconds=600)
    cluster.kubectl("-n", "blog", "create", "configmap", "newer-than-the-backup")

    with serving(address):
        cluster.kubectl("delete", "namespace", "shop", seconds=300)
        before = versions(cluster)
        plan = cluster.kubeforge("restore", "--namespace", "shop", "--yes", seconds=600).stdout
        assert "PVC data-db-0 gets copy" in plan
        client.check(saved_rows)
    assert versions(cluster) == before

    account, secret = (cluster.get(kind, "app", namespace="shop") for kind in ("account", "secret"))
    assert account["status"] == {"id": "7"}
    assert [owner["uid"] for owner in secret["metadata"]["ownerReferences"]] == [account["metadata"]["uid"]]
    helm(cluster, "upgrade", chart, "red")
    assert cluster.get("configmap", "settings", namespace="shop")["data"] == {"color": "red"}
    assert not json.loads(cluster.kubeforge("status", "-o", "json", expect=None).stdout)["unfinished"]


@pytest.mark.long
def test_proofs_find_a_flipped_bit_and_a_lost_key_and_the_webhook_hears_once(cluster: Cluster) -> None:
    def start(unit: str) -> None:
        cluster.on("node1", f"systemctl start --wait {unit}", seconds=300, expect=None)

    def messages() -> list[tuple[str, str]]:
        for _ in range(2):
            start("kubeforge-notifier")
        return sorted((status, subject.split(" P")[0]) for status, subject in receiver.take())

    def set_notifications(value: Object) -> None:
        content = yaml.safe_load(cluster.inventory.read_text())
        content["all"]["vars"]["kubeforge"]["notifications"] = value
        cluster.inventory.write_text(yaml.safe_dump(content, sort_keys=False))
        cluster.up()

    subjects = ["proof of the backup on node1", "proof of the copies of"]
    with receiving(f"{PREFIX}.1") as receiver:
        set_notifications({"webhook_url": receiver.url})
        start("cluster-backup")  # The first one has no Secret.
        cluster.kubeforge("volumes backup", seconds=600)
        start("kubeforge-volume-proof")
        assert cluster.kubeforge("status").returncode == 0 and messages() == []

        packs = cluster.on("node1", "ls -S /var/backups/kubeforge/volumes/*/data/*/*").split()
        flip = (
            "import sys; f = open(sys.argv[1], 'r+b'); b = f.read(1)[0]; f.seek(0); f.write(bytes([b ^ 1]))"
        )
        volume = cluster.get("pvc", "data-db-0", namespace="shop")["spec"]["volumeName"]
        cluster.on(
            "node1", shlex.join(["python3", "-c", flip, next(pack for pack in packs if volume in pack)])
        )
        start("kubeforge-volume-proof")
        keys = re.search(
            r"encryption-provider-config=([^\s\"]+)", cluster.on("node1", "systemctl cat kube-apiserver")
        )[1]
        other_key = base64.b64encode(bytes(32)).decode()
        cluster.on(
            "node1", f"cp -p {keys} /root/keys && sed -i -E 's|[A-Za-z0-9+/]{{43}}=|{other_key}|' {keys}"
        )
        assert other_key in cluster.on("node1", f"cat {keys}")
        start("kubeforge-backup-proof")
        status = cluster.kubeforge("status", expect=8).stdout
        assert "decrypts" in status and "data-db-0" in status, status
        assert messages() == [("failed", subject) for subject in subjects]

        cluster.on("node1", f"cp -p /root/keys {keys}")
        start("kubeforge-backup-proof")
        cluster.kubeforge("volumes backup", seconds=600)
        start("kubeforge-volume-proof")
        assert messages() == [("resolved", subject) for subject in subjects]
    set_notifications({})
    assert cluster.on("node1", "find /etc -name '*notifier*'") == ""
    cluster.kubeforge("status")
