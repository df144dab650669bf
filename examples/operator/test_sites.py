from collections.abc import Callable
from typing import Any

import kubernetes
import pytest

type Make = Callable[..., None]
type Image = Callable[[str], str]


@pytest.fixture
def site(client: Any, kube_namespace: str) -> Make:
    """Creates or updates a Site."""
    api = kubernetes.dynamic.DynamicClient(client).resources.get(api_version="example.com/v1", kind="Site")

    def make(name: str, **spec: Any) -> None:
        body = {"apiVersion": "example.com/v1", "kind": "Site", "metadata": {"name": name}, "spec": spec}
        api.server_side_apply(body, name, kube_namespace, field_manager="test")

    return make


@pytest.fixture
def runs(client: Any, kube_namespace: str) -> Callable[[str, str], None]:
    """Waits until the Deployment of a Site has an image."""
    api = kubernetes.client.AppsV1Api(client)

    def wait(name: str, image: str) -> None:
        watch = kubernetes.watch.Watch()
        for event in watch.stream(api.list_namespaced_deployment, kube_namespace, timeout_seconds=30):
            found = event["object"]
            if found.metadata.name == name and found.spec.template.spec.containers[0].image == image:
                watch.stop()
                return
        pytest.fail(f"no Deployment {name} with {image}")

    return wait


@pytest.mark.usefixtures("operator")
def test_a_site_gets_its_parts(site: Make, runs: Any, client: Any, kube_namespace: str) -> None:
    site("shop", image="shop:1")
    runs("shop", "shop:1")
    site("shop", image="shop:2", replicas=3)
    runs("shop", "shop:2")
    assert (
        kubernetes.client.AppsV1Api(client)
        .read_namespaced_deployment("shop", kube_namespace)
        .metadata.owner_references
    )


@pytest.mark.usefixtures("operator")
def test_a_busy_api_does_not_stop_it(site: Make, runs: Any, kube_faults: Any) -> None:
    refused = kube_faults(refuse=500, resources=["deployments.apps"], verbs=["patch"], count=2)
    site("shop", image="shop:1")
    runs("shop", "shop:1")
    assert refused.happened == 2


@pytest.mark.usefixtures("operator")
def test_a_lost_answer_does_no_harm(site: Make, runs: Any, kube_faults: Any) -> None:
    kube_faults(lose_answer=True, resources=["deployments.apps", "services"], verbs=["patch"], count=2)
    site("shop", image="shop:1")
    runs("shop", "shop:1")


@pytest.mark.usefixtures("operator")
def test_broken_watches_are_taken_up_again(site: Make, runs: Any, kube_faults: Any) -> None:
    site("shop", image="shop:1")
    runs("shop", "shop:1")
    kube_faults(cut_watches="0s", resources=["sites.example.com"])
    kube_faults(expire_versions=True, resources=["sites.example.com"], count=1)
    site("shop", image="shop:2")
    runs("shop", "shop:2")
