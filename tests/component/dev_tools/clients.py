"""A suite for every client, sync and async; `test_pytest_plugin.py` runs it as one of its users would."""

import asyncio
import os
from pathlib import Path
from typing import Any

import kr8s
import kr8s.asyncio
import kr8s.asyncio.objects
import kr8s.objects
import kubernetes
import lightkube
import pytest
from lightkube.models.meta_v1 import ObjectMeta
from lightkube.resources.core_v1 import ConfigMap

_MAP = {"metadata": {"name": "a"}, "data": {"a": "b"}}


@pytest.fixture(autouse=True)
def record_worker_server(kube_cluster: Any) -> None:
    """Records which API server each pytest worker uses."""
    Path(__file__).with_name(f"{os.environ['PYTEST_XDIST_WORKER']}.server").write_text(kube_cluster.server)


@pytest.mark.usefixtures("kubeconfig")
def test_official(kube_namespace: str) -> None:
    kubernetes.config.load_kube_config()
    core = kubernetes.client.CoreV1Api()
    core.create_namespaced_config_map(kube_namespace, _MAP)
    assert core.read_namespaced_config_map("a", kube_namespace).data == {"a": "b"}


def test_lightkube_client_uses_test_namespace(kubeconfig: Path, kube_namespace: str) -> None:
    with lightkube.Client(lightkube.KubeConfig.from_file(kubeconfig)) as client:
        client.create(ConfigMap(metadata=ObjectMeta(name="a")))
        assert client.get(ConfigMap, "a").metadata.namespace == kube_namespace


def test_async_lightkube_client_works_with_fixtures(kubeconfig: Path, kube_namespace: str) -> None:
    async def use() -> None:
        async with lightkube.AsyncClient(lightkube.KubeConfig.from_file(kubeconfig)) as client:
            await client.create(ConfigMap(metadata=ObjectMeta(name="a")))
            assert (await client.get(ConfigMap, "a")).metadata.namespace == kube_namespace

    asyncio.run(use())


def test_kr8s_client_uses_test_namespace(kubeconfig: Path, kube_namespace: str) -> None:
    api = kr8s.api(kubeconfig=kubeconfig)
    kr8s.objects.ConfigMap(_MAP, api=api).create()
    assert kr8s.objects.ConfigMap.get("a", api=api).namespace == kube_namespace


def test_async_kr8s_client_works_with_fixtures(kubeconfig: Path, kube_namespace: str) -> None:
    async def use() -> None:
        api = await kr8s.asyncio.api(kubeconfig=kubeconfig)
        await (await kr8s.asyncio.objects.ConfigMap(_MAP, api=api)).create()
        assert (await kr8s.asyncio.objects.ConfigMap.get("a", api=api)).namespace == kube_namespace

    asyncio.run(use())
