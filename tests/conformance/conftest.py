"""Kubernetes conformance tests, rewritten from the descriptions in upstream's list.

They run against any cluster: ``CONFORMANCE_KUBECONFIG`` names its kubeconfig, and ``make test-conformance``
starts a small one. The marker ``conformance`` gives a test upstream's name. Tests that affect others are
marked ``serial`` and run alone. Source: k8s.io/kubernetes/test/conformance/testdata/conformance.yaml.
"""

import contextlib
import os
import subprocess
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.conformance.api import Api, ApiError, Object, api_path
from tests.conformance.custom import CrdFactory
from tests.e2e.cluster import IMAGE, eventually, kubectl_path


def unique_name(prefix: str) -> str:
    """A unique name."""
    return f"{prefix}-{uuid.uuid4().hex[:8]}"


def shell(script: str, name: str = "main", **fields: Any) -> Object:
    """A container that runs a script."""
    return {"name": name, "image": IMAGE, "command": ["sh", "-c", script], **fields}


class Cluster:
    """The cluster under test, accessed as its administrator."""

    def __init__(self, kubeconfig: Path) -> None:
        self.kubeconfig = kubeconfig
        self.api = Api.from_kubeconfig(kubeconfig)

    def close(self) -> None:
        self.api.close()

    def kubectl(self, *arguments: str, stdin: str = "", check: bool = True, seconds: float = 90) -> str:
        """Returns kubectl's stdout followed by its stderr."""
        result = subprocess.run(
            [kubectl_path(), "--kubeconfig", str(self.kubeconfig), *arguments],
            input=stdin,
            capture_output=True,
            text=True,
            timeout=seconds,
        )
        if check and result.returncode:
            raise AssertionError(f"kubectl {' '.join(arguments)}: {result.stdout}{result.stderr}")
        return result.stdout + result.stderr

    def nodes(self) -> list[Object]:
        """Ready nodes that accept ordinary pods."""
        return [
            node
            for node in self.api.get("/api/v1/nodes")["items"]
            if not node["spec"].get("unschedulable")
            and not any(taint["effect"] != "PreferNoSchedule" for taint in node["spec"].get("taints", []))
            and any(c["type"] == "Ready" and c["status"] == "True" for c in node["status"]["conditions"])
        ]


class Namespace:
    """A namespace for one test, with shortcuts to its objects."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.cluster = cluster
        self.api = cluster.api
        self.name = name

    def path(self, api_version: str, resource: str, name: str = "", subresource: str = "") -> str:
        return api_path(api_version, resource, self.name, name, subresource)

    def path_of(self, obj: Object, subresource: str = "") -> str:
        return self.api.path_of(obj, self.name, subresource)

    def create(self, obj: Object) -> Object:
        created: Object = self.api.make(obj, self.name)
        return created

    def refresh(self, obj: Object) -> Object:
        """Returns an object's current state."""
        current: Object = self.api.get(self.path_of(obj))
        return current

    def pods(self, **labels: str) -> list[Object]:
        selector = ",".join(f"{key}={value}" for key, value in labels.items())
        items: list[Object] = self.api.get(self.path("v1", "pods"), labelSelector=selector)["items"]
        return items

    def kubectl(self, *arguments: str, stdin: str = "", check: bool = True, seconds: float = 90) -> str:
        return self.cluster.kubectl("-n", self.name, *arguments, stdin=stdin, check=check, seconds=seconds)

    def pod(self, name: str) -> Object:
        obj: Object = self.api.get(self.path("v1", "pods", name))
        del obj["metadata"]["managedFields"]  # long, and in the way when a test fails
        return obj

    def run(self, pod: Object, phase: str = "Running", seconds: float = 180) -> Object:
        """Creates a pod and returns it once it is in ``phase`` (Running: and ready)."""
        self.api.create(self.path("v1", "pods"), pod)
        return self.wait_for_pod_phase(pod["metadata"]["name"], phase, seconds)

    def wait_for_pod_phase(self, name: str, phase: str = "Running", seconds: float = 180) -> Object:
        def is_in_phase(obj: Object) -> bool:
            status = obj["status"]
            ready = any(c["type"] == "Ready" and c["status"] == "True" for c in status.get("conditions", []))
            return bool(status.get("phase") == phase and (phase != "Running" or ready))

        return eventually(lambda: self.pod(name), is_in_phase, seconds=seconds, what=f"pod {name} {phase}")

    def output(self, pod: Object, seconds: float = 180) -> str:
        """The output of a pod that succeeds."""
        name = pod["metadata"]["name"]
        self.run(pod, "Succeeded", seconds)
        return str(self.api.get(self.path("v1", "pods", name, "log")))

    def log(self, pod: str, container: str = "", **query: Any) -> str:
        return str(self.api.get(self.path("v1", "pods", pod, "log"), container=container or None, **query))

    def outputs(self, pod: Object, phase: str = "Succeeded", seconds: float = 180) -> dict[str, str]:
        """What each container of a pod that ends in ``phase`` has printed."""
        name = pod["metadata"]["name"]
        self.run(pod, phase, seconds)
        return {
            container_spec["name"]: self.log(name, container_spec["name"]).strip()
            for container_spec in pod["spec"]["containers"]
        }

    def make(self, api_version: str, resource: str, body: Object) -> Object:
        created: Object = self.api.create(self.path(api_version, resource), body)
        return created

    def execute(self, pod: str, *command: str, container: str = "") -> str:
        container_flags = ["-c", container] if container else []
        return self.kubectl("exec", pod, *container_flags, "--", *command)

    def wait_for_deletion(self, path: str, seconds: float = 180) -> None:
        """Waits until the object at the path is deleted."""

        def absent() -> bool:
            try:
                self.api.get(path)
            except ApiError as error:
                if error.status == 404:
                    return True
                raise
            return False

        eventually(absent, seconds=seconds, what=f"{path} gone")


@pytest.fixture(scope="session")
def cluster() -> Iterator[Cluster]:
    kubeconfig = os.environ.get("CONFORMANCE_KUBECONFIG")
    assert kubeconfig, "CONFORMANCE_KUBECONFIG names no cluster: use make test-conformance"
    with contextlib.closing(Cluster(Path(kubeconfig))) as instance:
        yield instance


@pytest.fixture(scope="session")
def api(cluster: Cluster) -> Api:
    return cluster.api


@pytest.fixture
def new_namespace(cluster: Cluster) -> Iterator[NewNamespace]:
    """Creates namespaces, optionally with labels, and deletes them after the test."""
    factory = NewNamespace(cluster)
    try:
        yield factory
    finally:
        for name in factory.names:
            cluster.api.request("DELETE", f"/api/v1/namespaces/{name}")


class NewNamespace:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.names: list[str] = []

    def __call__(self, **labels: str) -> Namespace:
        name = f"conformance-{uuid.uuid4().hex[:8]}"
        self.names.append(name)
        body = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}}
        self._cluster.api.create("/api/v1/namespaces", body)
        instance = Namespace(self._cluster, name)
        account = instance.path("v1", "serviceaccounts", "default")
        eventually(
            lambda: instance.api.request("GET", account).status == 200, what=f"{name}'s service account"
        )
        return instance


@pytest.fixture
def namespace(new_namespace: NewNamespace) -> Namespace:
    return new_namespace()


@pytest.fixture(scope="session")
def shared(cluster: Cluster) -> Iterator[Namespace]:
    """One namespace for all tests that only create objects with unique names; see ``fresh``."""
    factory = NewNamespace(cluster)
    try:
        yield factory()
    finally:
        for name in factory.names:
            cluster.api.request("DELETE", f"/api/v1/namespaces/{name}")


@pytest.fixture
def define(namespace: Namespace) -> Iterator[CrdFactory]:
    """Creates CustomResourceDefinitions in an API group unique to the test."""
    instance = CrdFactory(namespace.api, f"{namespace.name}.example.com")
    yield instance
    collection = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
    namespace.api.delete(collection, labelSelector=f"group={instance.group}")


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Requires every test here to name the upstream test that it implements."""
    for item in items:
        if item.path.parent == Path(__file__).parent and item.get_closest_marker("conformance") is None:
            raise pytest.UsageError(f"{item.nodeid}: no @pytest.mark.conformance(name)")
