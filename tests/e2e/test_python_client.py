"""The official Python client: create, watch, exec, log, patch, delete."""

import gc
import time
import warnings
from collections.abc import Iterator

import kubernetes
import pytest
from kubernetes.client.exceptions import ApiException

with warnings.catch_warnings():
    warnings.simplefilter("ignore", DeprecationWarning)
    import kubernetes.stream as kubernetes_stream
    import kubernetes.watch as kubernetes_watch

from tests.e2e.cluster import Cluster, idle_pod, web_deployment

# The client leaves the sockets of stopped watches to the garbage collector.
pytestmark = pytest.mark.filterwarnings(
    "ignore::ResourceWarning", "ignore::pytest.PytestUnraisableExceptionWarning"
)


@pytest.fixture(autouse=True)
def _collect_garbage() -> Iterator[None]:
    """Runs the garbage collector after the test, so that it does not happen during another test."""
    yield
    gc.collect()


@pytest.fixture(scope="module")
def api_client(cluster: Cluster) -> Iterator[kubernetes.client.ApiClient]:
    with kubernetes.config.new_client_from_config(str(cluster.kubeconfig)) as client:
        yield client


def test_python_client_creates_watches_execs_and_deletes_pod(
    api_client: kubernetes.client.ApiClient, namespace: str
) -> None:
    core = kubernetes.client.CoreV1Api(api_client)
    core.create_namespaced_pod(namespace, idle_pod("one"))
    follow = kubernetes_watch.Watch()
    for event in follow.stream(core.list_namespaced_pod, namespace, timeout_seconds=60):
        ready = [c.status for c in event["object"].status.conditions or () if c.type == "Ready"]
        if ready == ["True"]:
            follow.stop()
    assert core.read_namespaced_pod("one", namespace).status.phase == "Running"
    session = kubernetes_stream.stream(
        core.connect_get_namespaced_pod_exec,
        "one",
        namespace,
        command=["sh", "-c", "echo out; echo err >&2; exit 3"],
        stdout=True,
        stderr=True,
        _preload_content=False,
    )
    try:
        session.run_forever(timeout=30)
        assert (session.read_stdout(), session.read_stderr(), session.returncode) == ("out\n", "err\n", 3)
    finally:
        session.close()
    core.patch_namespaced_pod("one", namespace, {"metadata": {"labels": {"seen": "yes"}}})
    listing = core.list_namespaced_pod(namespace, label_selector="seen=yes")
    event_types: list[str] = []
    core.delete_namespaced_pod("one", namespace)
    version = listing.metadata.resource_version
    for event in follow.stream(
        core.list_namespaced_pod, namespace, resource_version=version, timeout_seconds=60
    ):
        event_types.append(event["type"])
        if event["type"] == "DELETED":
            follow.stop()
    assert event_types[-1] == "DELETED"
    with pytest.raises(ApiException) as rejected:
        core.read_namespaced_pod("one", namespace)
    assert (rejected.value.status, rejected.value.reason) == (404, "Not Found")


def test_python_client_scales_deployment_and_stale_write_gets_409(
    api_client: kubernetes.client.ApiClient, namespace: str
) -> None:
    apps = kubernetes.client.AppsV1Api(api_client)
    first = apps.create_namespaced_deployment(namespace, web_deployment("web", 1))
    apps.patch_namespaced_deployment_scale("web", namespace, {"spec": {"replicas": 2}})
    deadline = time.monotonic() + 60
    follow = kubernetes_watch.Watch()
    for event in follow.stream(apps.list_namespaced_deployment, namespace, timeout_seconds=60):
        if event["object"].status.ready_replicas == 2 or time.monotonic() > deadline:
            follow.stop()
    assert apps.read_namespaced_deployment("web", namespace).status.ready_replicas == 2
    with pytest.raises(ApiException) as rejected:
        apps.replace_namespaced_deployment("web", namespace, first)
    assert rejected.value.status == 409
