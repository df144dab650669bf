"""The manual's recipe for signed images, with cosign, Debian's registry and the API server."""

import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kubeforge.config import schema
from kubeforge.rollout import probes
from kubeforge.software.bundle import oci
from tests.component.apiserver.running_server import Launcher, RunningServer
from tests.ports import free_port
from tests.support import image_recipes
from tests.support.image_recipes import commands
from tests.support.waiting import eventually

pytestmark = pytest.mark.tier3
_PODS = "/api/v1/namespaces/default/pods"


@pytest.fixture
def registry(tmp_path: Path) -> Iterator[str]:
    port, path = free_port(), tmp_path / "registry.yml"
    path.write_text(f"version: 0.1\nstorage: {{inmemory: }}\nhttp: {{addr: '127.0.0.1:{port}'}}\n")

    def is_listening() -> bool:
        with socket.socket() as client:
            return client.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen([image_recipes.program("docker-registry"), "serve", path]) as process:
        try:
            eventually(is_listening, "the registry listens")
            yield f"127.0.0.1:{port}"
        finally:
            process.terminate()


@pytest.fixture
def server(tmp_path: Path) -> Iterator[RunningServer]:
    launcher = Launcher(tmp_path)
    try:
        running = launcher()
        for namespace in ("default", "kube-system"):
            path = f"/api/v1/namespaces/{namespace}/serviceaccounts"
            assert running.admin.post(path, {"metadata": {"name": "default"}}).status == 201
        yield running
    finally:
        launcher.close()


def publish(shell: image_recipes.Shell, name: str) -> str:
    """Push a new image, and return its name with the digest."""
    layer = oci.build_layer([oci.File(path="name", data=name.encode())])
    oci.write_image(shell.directory / "image.tar", name=f"{name}:1", arch="x86_64", layers=[layer], config={})
    shell.run(f"podman load -i image.tar && podman push --tls-verify=false --digestfile digest {name}:1")
    return f"{name}@{(shell.directory / 'digest').read_text()}"


def test_only_images_with_a_verified_signature_are_admitted(
    server: RunningServer, registry: str, tmp_path: Path
) -> None:
    def create(image: str, path: str = f"{_PODS}?dryRun=All", **spec: Any) -> Any:
        containers = [{"name": "main", "image": image}]
        return server.admin.post(
            path, {"metadata": {"name": "p"}, "spec": {"containers": containers, **spec}}
        )

    image_recipes.program("cosign")
    (tmp_path / "home").mkdir()
    shell = image_recipes.Shell(tmp_path / "home", server.kubeconfig())
    # Go uses the proxy for all hosts but loopback, so the recipe fails if it needs Sigstore's services.
    closed = f"http://127.0.0.1:{free_port()}"
    shell.environment |= {"HOME": str(shell.directory), "COSIGN_PASSWORD": "example", "NO_PROXY": ""}
    shell.environment |= {"HTTPS_PROXY": closed, "HTTP_PROXY": closed, "no_proxy": ""}
    signed, unsigned, foreign = (publish(shell, f"{registry}/shop/{name}") for name in ("a", "b", "c"))
    shell.run("cosign generate-key-pair --output-key-prefix other")
    shell.run(commands("cosign sign").replace("cosign.key", "other.key"), {"IMAGE": foreign})

    shell.run(commands("cosign generate-key-pair"))
    eventually(lambda: b"no verified signature" in create(signed).body, "the policy applies")
    shell.run(commands("cosign sign"), {"IMAGE": signed})
    tag = f"{registry}/shop/a:1"
    for image in (unsigned, foreign, tag):
        shell.run(commands("cosign verify"), {"IMAGE": image}, succeeds=False)
    shell.run(commands("cosign verify"), {"IMAGE": signed})
    eventually(lambda: create(signed, _PODS).status == 201, "the signed image is admitted")

    digest, extra = signed.rpartition(":")[2], [{"name": "extra", "image": unsigned}]
    for response in (
        *(create(image) for image in (unsigned, foreign, tag, f"{registry}/shop/b:{digest}")),
        create(signed, initContainers=extra),
        create(signed, volumes=[{"name": "data", "image": {"reference": unsigned}}]),
        server.admin.merge_patch(f"{_PODS}/p/ephemeralcontainers", {"spec": {"ephemeralContainers": extra}}),
    ):
        assert response.status == 403 and b"no verified signature" in response.body, response.body
    assert "no verified signature" in shell.run(f"kubectl set image pod/p main={unsigned}", succeeds=False)
    assert create(unsigned, "/api/v1/namespaces/kube-system/pods").status == 201

    shell.run("""kubectl -n kube-system patch configmap signed-images -p '{"data": null}'""")
    eventually(lambda: create(signed).status == 403, "the image is revoked")
    shell.run("kubectl label pod p still=editable && kubectl delete pod p")
    shell.run("kubectl delete -f examples/signed-images.yaml")
    eventually(lambda: create(unsigned).status == 201, "the policy is gone")


def test_policy_admits_the_pods_with_which_a_rollout_tests_the_cluster(
    server: RunningServer, tmp_path: Path
) -> None:
    pod = {"metadata": {"name": "p"}, "spec": probes.server_spec(schema.ClusterSettings())}
    created = server.admin.post("/api/v1/namespaces", {"metadata": {"name": "kubeforge-check-abcde"}})
    assert created.status == 201
    path = "/api/v1/namespaces/kubeforge-check-abcde"
    assert server.admin.post(f"{path}/serviceaccounts", {"metadata": {"name": "default"}}).status == 201
    image_recipes.Shell(tmp_path, server.kubeconfig()).run("kubectl apply -f examples/signed-images.yaml")
    eventually(
        lambda: b"no verified signature" in server.admin.post(f"{_PODS}?dryRun=All", pod).body,
        "the policy applies",
    )
    response = server.admin.post(f"{path}/pods", pod)
    assert response.status == 201, response.body
