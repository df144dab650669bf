"""What `down` deletes in a cloud while controllers keep recreating it, on a real API server."""

import asyncio
import contextlib
import shutil
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from control_plane.api.errors import StatusError
from control_plane.api.meta import Object, is_deleting, name_of, uid_of
from control_plane.api.resources import (
    PERSISTENT_VOLUME_CLAIMS,
    PERSISTENT_VOLUMES,
    SERVICES,
    VALIDATING_ADMISSION_POLICIES,
)
from control_plane.client.config import load_kubeconfig
from control_plane.client.rest import Client
from kubeforge import errors, waiting
from kubeforge.destruction import cloud_cleanup, disk_cleanup, load_balancer_cleanup
from kubeforge.objects import creation_block
from kubeforge.state import local as states
from tests.component.live_apiserver import launch, launcher  # noqa: F401  (fixtures)

PROVISIONER = {"volume.kubernetes.io/storage-provisioner": "disks.example.com"}
SIZE = {"storage": "1Gi"}


def service(name: str, kind: str = "LoadBalancer", *finalizers: str) -> Object:
    metadata = {"name": name, "namespace": "default", "finalizers": list(finalizers)}
    return {"metadata": metadata, "spec": {"type": kind, "ports": [{"port": 80}]}}


def claim(name: str, **metadata: Any) -> Object:
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": SIZE}}
    return {"metadata": {"name": name, "namespace": "default", **metadata}, "spec": spec}


class Cluster:
    def __init__(self, api: Client, state: states.ClusterState) -> None:
        self.api, self.state = api, state
        self.messages: list[str] = []

    async def down(self, *, force: bool = False) -> dict[str, int] | None:
        return await asyncio.to_thread(
            cloud_cleanup.delete_cloud_resources,
            self.state,
            lambda _, text: self.messages.append(text),
            provider="aws",
            name="prod",
            force=force,
        )

    async def accepts(self, request: Any) -> bool:
        try:
            await request
        except StatusError:
            return False
        return True


@pytest.fixture
async def cluster(launcher: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Cluster]:  # noqa: F811
    monkeypatch.setattr(load_balancer_cleanup, "POLL", 0.05)
    monkeypatch.setattr(disk_cleanup, "POLL_SECONDS", 0.05)
    server = launcher()
    state = states.ClusterState(states.make_dir(tmp_path / "state"))
    shutil.copy(server.kubeconfig("admin", "system:masters"), state.super_admin_kubeconfig)
    async with Client(load_kubeconfig(str(state.super_admin_kubeconfig))) as api:
        yield Cluster(api, state)
    server.stop()


async def test_controllers_cannot_get_new_load_balancers_or_disks_after_the_cleanup(cluster: Cluster) -> None:
    api = cluster.api
    await api.create(SERVICES, service("not-yet-seen-by-the-cloud-controller"))
    await api.create(SERVICES, service("inside", "ClusterIP"))
    await api.create(PERSISTENT_VOLUME_CLAIMS, claim("waits-for-a-pod"))
    assert await cluster.down() == {}
    assert {name_of(item) for item in (await api.list(SERVICES)).items} - {"kubernetes"} == {"inside"}
    for request in (
        lambda: api.create(SERVICES, service("again")),
        lambda: api.patch(SERVICES, "inside", {"spec": {"type": "LoadBalancer"}}, "default"),
        lambda: api.create(PERSISTENT_VOLUME_CLAIMS, claim("again")),
        lambda: api.patch(
            PERSISTENT_VOLUME_CLAIMS, "waits-for-a-pod", {"metadata": {"annotations": PROVISIONER}}, "default"
        ),
    ):
        with pytest.raises(StatusError, match="kubeforge down"):
            await request()
    await api.create(SERVICES, service("other", "ClusterIP"))


async def test_remaining_load_balancer_fails_down_and_leaves_the_cluster_usable(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(load_balancer_cleanup, "TIMEOUT_SECONDS", 0.2)
    await cluster.api.create(SERVICES, service("web", "LoadBalancer", load_balancer_cleanup.FINALIZER))
    with pytest.raises(errors.VerifyError, match="default/web") as raised:
        await cluster.down()
    assert "--force" in raised.value.hint and cluster.state.super_admin_kubeconfig.exists()
    assert "run kubeforge down again" in raised.value.hint
    async with asyncio.timeout(60):
        while not await cluster.accepts(cluster.api.create(SERVICES, service("new"))):  # noqa: ASYNC110
            await asyncio.sleep(0.05)
    assert await cluster.down(force=True) is None
    assert "default/web" in cluster.messages[-1]


async def test_disk_that_is_being_provisioned_is_waited_for_and_deleted(cluster: Cluster) -> None:
    api = cluster.api
    pvc = await api.create(PERSISTENT_VOLUME_CLAIMS, claim("data", annotations=PROVISIONER))
    volume = {
        "metadata": {"name": "disk", "annotations": {"pv.kubernetes.io/provisioned-by": "disks.example.com"}},
        "spec": {
            "accessModes": ["ReadWriteOnce"],
            "capacity": SIZE,
            "persistentVolumeReclaimPolicy": "Delete",
            "csi": {"driver": "disks.example.com", "volumeHandle": "vol-1"},
            "claimRef": {"namespace": "default", "name": "data", "uid": uid_of(pvc)},
        },
    }
    down = asyncio.create_task(cluster.down())
    async with asyncio.timeout(60):
        while not any("default/data" in text for text in cluster.messages):
            assert not down.done()
            await asyncio.sleep(0.05)
        await api.create(PERSISTENT_VOLUMES, volume)
        with contextlib.suppress(StatusError):
            while not is_deleting(await api.get(PERSISTENT_VOLUME_CLAIMS, "data", "default")):
                assert not down.done()
                await asyncio.sleep(0.05)
        assert not down.done()
        await api.patch(PERSISTENT_VOLUMES, "disk", {"metadata": {"finalizers": None}})
        await api.delete(PERSISTENT_VOLUMES, "disk")
        assert await down == {}


async def test_recreated_service_fails_down_if_the_policy_is_not_enforced(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    # A policy of that name that matches nothing has the effect of a disabled admission plugin.
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["secrets"]}
    spec = {"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "true"}]}
    await cluster.api.create(
        VALIDATING_ADMISSION_POLICIES, {"metadata": {"name": creation_block.NAME}, "spec": spec}
    )
    monkeypatch.setattr(creation_block, "TIMEOUT_SECONDS", 0.0)
    monkeypatch.setattr(cloud_cleanup, "SETTLE_SECONDS", 0.0)
    loop = asyncio.get_running_loop()

    def recreate(_: str, text: str) -> None:
        if text.startswith("checking"):
            asyncio.run_coroutine_threadsafe(cluster.api.create(SERVICES, service("web")), loop).result(60)

    with pytest.raises(errors.VerifyError, match="a controller recreates"):
        await asyncio.to_thread(
            cloud_cleanup.delete_cloud_resources, cluster.state, recreate, provider="aws", name="prod"
        )


async def test_disk_that_is_still_being_created_is_reported(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(disk_cleanup, "PROVISIONING_SECONDS", 0.0)
    pvc = await cluster.api.create(PERSISTENT_VOLUME_CLAIMS, claim("data", annotations=PROVISIONER))
    disks = await cluster.down()
    assert disks and list(disks.values()) == [1]
    report = cloud_cleanup.describe_remaining_disks(disks)
    assert f"pvc-{uid_of(pvc)} for default/data (1 GiB)" in report and "Retain" not in report


async def test_down_waits_as_long_as_the_cloud_keeps_deleting_load_balancers(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = ["one", "two", "three"]
    for name in names:
        await cluster.api.create(SERVICES, service(name, "LoadBalancer", load_balancer_cleanup.FINALIZER))

    class SlowCloud(waiting.Clock):
        """Deletes one load balancer every ten minutes."""

        seconds = 0.0

        def now(self) -> float:
            return self.seconds

        async def sleep(self, seconds: float) -> None:
            self.seconds += 300
            if self.seconds % 600 == 0:
                await cluster.api.patch(SERVICES, names.pop(), {"metadata": {"finalizers": None}}, "default")

    monkeypatch.setattr(waiting, "clock", SlowCloud())
    await load_balancer_cleanup.delete_load_balancers(cluster.api, lambda machine, text: None)
    assert names == []
