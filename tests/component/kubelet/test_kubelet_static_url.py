"""Static pods from a URL on a real containerd, and what the read-only port reports about them."""

import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any
from urllib.request import urlopen

import pytest

from kubeforge.software.bundle.images import BUSYBOX
from tests import ports
from tests.component.kubelet.node_machine import NODE, Node
from tests.component.kubelet.pods import SLEEP


class ManifestHandler(BaseHTTPRequestHandler):
    names: tuple[str, ...] = ()

    def do_GET(self) -> None:
        container = {"name": "c", "image": BUSYBOX, "imagePullPolicy": "Never", "command": SLEEP}
        spec = {"containers": [container], "terminationGracePeriodSeconds": 1}
        items = [{"metadata": {"name": name}, "spec": spec} for name in self.names]
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps({"apiVersion": "v1", "kind": "PodList", "items": items}).encode())

    def log_message(self, *_: Any) -> None:
        """Logs nothing."""


@pytest.fixture
def polling_node(node: Node) -> Iterator[Node]:
    """A kubelet that polls ``ManifestHandler`` every second."""
    before = dict(node.config)
    with HTTPServer(("127.0.0.1", 0), ManifestHandler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.02,))
        thread.start()
        node.stop()
        node.config |= {
            "staticPodURL": f"http://127.0.0.1:{server.server_port}/",
            "httpCheckFrequency": "1s",
            "readOnlyPort": ports.free_port(),
        }
        node.start()
        try:
            yield node
        finally:
            node.stop()
            node.config = before
            node.start()
            server.shutdown()
            thread.join()


def test_url_static_pods_run_and_are_mirrored_alongside_file_pods(polling_node: Node) -> None:
    node, manifest = polling_node, polling_node.manifests / "file.yaml"
    container = {"name": "c", "image": BUSYBOX, "imagePullPolicy": "Never", "command": SLEEP}
    spec = {"containers": [container], "terminationGracePeriodSeconds": 1}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "file"}, "spec": spec}
    manifest.write_text(json.dumps(pod))
    ManifestHandler.names = ("one", "two")
    mirrors = {name: node.wait_ready(f"{name}-{NODE}") for name in ("one", "two", "file")}
    assert mirrors["one"]["metadata"]["annotations"]["kubernetes.io/config.source"] == "http"
    with urlopen(f"http://127.0.0.1:{node.config['readOnlyPort']}/pods") as response:
        pod_names = {pod["metadata"]["name"] for pod in json.load(response)["items"]}
    assert {f"{name}-{NODE}" for name in mirrors} <= pod_names
    ManifestHandler.names = ("two",)
    node.wait_until_deleted(f"one-{NODE}")
    manifest.unlink()
    node.wait_until_deleted(f"file-{NODE}")
    assert node.pod(f"two-{NODE}")["metadata"]["uid"] == mirrors["two"]["metadata"]["uid"]
    ManifestHandler.names = ()
    node.wait_until_deleted(f"two-{NODE}")
