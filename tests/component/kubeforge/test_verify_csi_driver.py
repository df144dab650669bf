"""The `verify` stage waits for the cloud's CSI driver, with a real API server and no kubelet."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from control_plane.api.meta import Object
from control_plane.api.resources import CSI_NODES, DAEMON_SETS, DEPLOYMENTS, PODS, SERVICE_ACCOUNTS
from control_plane.client.config import load_kubeconfig
from control_plane.client.rest import Client
from kubeforge import errors
from kubeforge.health import csi_driver, verify
from kubeforge.inventory import load
from tests.component.live_apiserver import launch, launcher  # noqa: F401  (fixtures)

SYSTEM = "kube-system"
CONTAINERS = [{"name": "plugin", "image": "driver"}]
READY = {"conditions": [{"type": "Ready", "status": "True"}]}
_INVENTORY = """
all:
  vars:
    kubeforge:
      provider: aws
      cloud:
        region: eu-central-1
        control_plane: {count: 1}
        pools: [{name: work, count: 1}]
        access: {nodes_from: [192.0.2.0/24]}
        csi: CSI
  children: {workers: {hosts: {rack1: {ansible_host: 192.0.2.10}}}}
"""


@pytest.fixture
async def api(launcher: Any) -> AsyncIterator[Client]:  # noqa: F811
    server = launcher()
    async with Client(load_kubeconfig(str(server.kubeconfig("admin", "system:masters")))) as client:
        yield client
    server.stop()


async def check(api: Client, directory: Path, *, csi: bool = True) -> tuple[str, ...]:
    path = directory / "cloud.yml"
    path.write_text(_INVENTORY.replace("CSI", str(csi)))
    return await csi_driver.wait_until_ready(api, load.load(path), lambda *_: None, verify.pod_failure_reason)


async def add_pod(api: Client, app: str, node: str, status: Object) -> None:
    metadata = {"name": f"{app}-{node}", "labels": {"app": app}}
    await api.create(
        PODS, {"metadata": metadata, "spec": {"nodeName": node, "containers": CONTAINERS}}, SYSTEM
    )
    await api.patch(PODS, f"{app}-{node}", {"status": status}, SYSTEM, subresource="status")


async def test_verify_names_each_missing_part_of_the_csi_driver_until_it_is_ready(
    api: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(csi_driver, "DEADLINE", 0.0)

    async def fails_with(problem: str) -> None:
        with pytest.raises(errors.VerifyError, match=problem) as raised:
            await check(api, tmp_path)
        assert "cloud.csi: false" in raised.value.hint

    assert await check(api, tmp_path, csi=False) == ()
    await fails_with("Deployment ebs-csi-controller does not exist")
    for resource, name, counts in (
        (DEPLOYMENTS, "ebs-csi-controller", {"replicas": 1, "updatedReplicas": 1}),
        (DAEMON_SETS, "ebs-csi-node", {"updatedNumberScheduled": 1}),
    ):
        template = {"metadata": {"labels": {"app": name}}, "spec": {"containers": CONTAINERS}}
        spec = {"selector": {"matchLabels": {"app": name}}, "template": template}
        await api.create(resource, {"metadata": {"name": name}, "spec": spec}, SYSTEM)
        await fails_with(f"{name} has no pod of its current version")
        status = {"status": {"observedGeneration": 1, **counts}}
        await api.patch(resource, name, status, SYSTEM, subresource="status")
    await fails_with("no control-plane node has a pod of ebs-csi-controller")

    await api.create(SERVICE_ACCOUNTS, {"metadata": {"name": "default"}}, SYSTEM)
    state = {"waiting": {"reason": "ImagePullBackOff", "message": "the registry is unreachable"}}
    await add_pod(api, "ebs-csi-controller", "cp1", READY)
    await add_pod(api, "ebs-csi-node", "work-1", {"containerStatuses": [{**CONTAINERS[0], "state": state}]})
    await add_pod(api, "ebs-csi-node", "dead-and-leaving", {})
    await fails_with("on work-1: ImagePullBackOff: the registry is unreachable")
    await api.patch(PODS, "ebs-csi-node-work-1", {"status": READY}, SYSTEM, subresource="status")

    for node in ("cp1", "work-1"):
        await fails_with(f"not registered with the kubelet of {node}")
        drivers = [{"name": "ebs.csi.aws.com", "nodeID": node}]
        await api.create(CSI_NODES, {"metadata": {"name": node}, "spec": {"drivers": drivers}})
    assert await check(api, tmp_path) == (csi_driver.CHECK,)
