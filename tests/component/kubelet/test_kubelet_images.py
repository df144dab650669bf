"""Private images: a real kubelet and containerd pull from a registry that requires credentials."""

import base64
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kubeforge.software.bundle import cache, images, python_dependencies
from tests.component.kubelet.node_machine import Containerd, Node
from tests.component.kubelet.pods import SLEEP, container_statuses
from tests.support.registry import Registry

_ROOT = Path(__file__).parents[3]


@pytest.fixture(scope="module")
def registry(node: Node, containerd: Containerd) -> Iterator[Registry]:
    private_registry = Registry(node.registry_port)
    hosts = containerd.folder / "certs.d" / private_registry.host
    hosts.mkdir(parents=True)
    (hosts / "hosts.toml").write_text(f'server = "http://{private_registry.host}"\n')
    (image,) = [image for image in images.IMAGES if image.name == images.BUSYBOX]
    store = cache.Cache(_ROOT / ".cache" / "bundle")
    archive = images.cached_image_tar(image, python_dependencies.host_arch(), store, lambda _: None)
    for repository, credentials in (("team/app", ("me", "secret")), ("provided/app", ("robot", "pw"))):
        private_registry.add(repository, "1", archive)
        private_registry.credentials[repository] = credentials
    yield private_registry
    private_registry.close()


def docker_config_json(registry: Registry) -> str:
    auth = base64.b64encode(b"me:secret").decode()
    return json.dumps({"auths": {f"http://{registry.host}/v2/": {"auth": auth}}})


def create(node: Node, name: str, image: str, **spec: Any) -> None:
    container = {"name": "c", "command": SLEEP, "image": image, "imagePullPolicy": "IfNotPresent"}
    node.create(name, {"containers": [container], **spec})


def test_private_image_requires_matching_pull_secret(node: Node, registry: Registry) -> None:
    data = {".dockerconfigjson": base64.b64encode(docker_config_json(registry).encode()).decode()}
    secret = {"metadata": {"name": "login"}, "type": "kubernetes.io/dockerconfigjson", "data": data}
    assert node.server.admin.post("/api/v1/namespaces/default/secrets", secret).status == 201

    image = f"{registry.host}/team/app:1"
    create(node, "insider", image, imagePullSecrets=[{"name": "login"}])
    node.wait_ready("insider")
    registry.requested_paths.clear()
    create(node, "colleague", image, imagePullSecrets=[{"name": "login"}])
    node.wait_ready("colleague")
    assert not registry.requested_paths
    create(node, "outsider", image)
    node.wait(
        "outsider",
        lambda pod: (
            container_statuses(pod)
            and container_statuses(pod)[0]["state"].get("waiting", {}).get("reason")
            in ("ErrImagePull", "ImagePullBackOff")
        ),
        "the image on the node is not for everybody",
    )
    (node.folder / "kubelet" / "config.json").write_text(docker_config_json(registry))
    create(node, "guest", image)
    node.wait_ready("guest")
    for name in ("insider", "colleague", "outsider", "guest"):
        node.delete(name)
        node.wait_until_deleted(name)


def test_credential_provider_plugin_supplies_registry_credentials(node: Node, registry: Registry) -> None:
    create(node, "provided", f"{registry.host}/provided/app:1")
    node.wait_ready("provided")
    node.delete("provided")
    node.wait_until_deleted("provided")
