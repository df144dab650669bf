"""The application in `examples/` runs on the cluster from `make up` with no step besides apply."""

import http.client
import ssl
import threading
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from tests.e2e import https
from tests.e2e.cluster import REPOSITORY, Cluster, eventually
from tests.support.registry import Registry

EXAMPLE = REPOSITORY / "examples/shop.yaml"
HOST = "shop.example.com"
IMAGE = "shop/pages"
LOAD = 20
"""Pages a second at most: each starts a shell, and the example scales from 5 ms of CPU a second on."""


@pytest.fixture
def registry(cluster: Cluster) -> Iterator[str]:
    """A registry with a private image, whose credentials are in the cluster's inventory."""
    ((name, settings),) = cluster.settings["registries"].items()
    address, _, port = name.partition(":")
    private_registry = Registry(int(port), address=address)
    private_registry.add(IMAGE, "1", next(cluster.state.glob("bundle/*/images/busybox.tar")))
    private_registry.credentials[IMAGE] = (settings["username"], settings["password"])
    yield private_registry.host
    private_registry.close()


def render_example(directory: Path, registry: str) -> Path:
    """The example with the values that its header asks users to fill in."""
    documents = list(yaml.safe_load_all(EXAMPLE.read_text().replace("registry.example.com", registry)))
    certificate = https.tls_secret(directory, HOST)
    documents[0] = {**documents[0], "data": certificate["data"], "stringData": {}}
    path = directory / "shop.yaml"
    path.write_text(yaml.safe_dump_all(documents))
    return path


def test_example_application_runs_after_kubectl_apply(
    cluster: Cluster, namespace: str, registry: str, tmp_path: Path
) -> None:
    with pytest.raises(urllib.error.HTTPError, match="401"):
        urllib.request.urlopen(f"http://{registry}/v2/{IMAGE}/manifests/1", timeout=5)
    cluster.kubectl("-n", namespace, "apply", "-f", str(render_example(tmp_path, registry)))

    def assigned_address() -> str:
        status = cluster.get("gateway", "shop", namespace=namespace).get("status") or {}
        return str((status.get("addresses") or [{}])[0].get("value", ""))

    gateway_address = eventually(assigned_address, what="an address of the Gateway")
    context = ssl.create_default_context(cafile=str(tmp_path / "ca.crt"))

    def page() -> str:
        try:
            return https.https_get(gateway_address, context, HOST)
        except (OSError, http.client.HTTPException) as error:
            return repr(error)

    eventually(page, lambda text: text.endswith(" has these orders:"), what="the page")

    def has_scaled_up() -> bool:
        scaler = cluster.get("hpa", "shop", namespace=namespace)["status"]
        return bool(scaler.get("currentMetrics")) and scaler["desiredReplicas"] > 1

    stop = threading.Event()

    def load() -> None:
        while not stop.wait(1 / LOAD):
            page()

    thread = threading.Thread(target=load)
    thread.start()
    try:
        cluster.wait("pod/shop-store-0", condition="condition=Ready", namespace=namespace)
        order = ("exec", "shop-store-0", "--", "sh", "-c", "echo 12 apples >>/data/orders")
        cluster.kubectl("-n", namespace, *order)
        cluster.kubectl("-n", namespace, "delete", "pod", "shop-store-0")
        eventually(page, lambda text: text.endswith("12 apples"), what="the order in the store's next life")
        eventually(has_scaled_up, seconds=240, what="more pods under load")
    finally:
        stop.set()
        thread.join(20)
    cluster.kubectl("-n", namespace, "rollout", "status", "deployment/shop", "--timeout=60s", seconds=70)
