"""Volume group snapshots, with an installed cluster's CRDs and RBAC rules and a CSI driver."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from control_plane.api import errors
from control_plane.api.data_sources import SNAPSHOT_CONTENTS, SNAPSHOTS
from control_plane.api.meta import Object
from control_plane.api.resources import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, SECRETS
from control_plane.controller_manager.snapshot.group_rules import GROUP_CLASSES, GROUP_CONTENTS
from control_plane.controller_manager.snapshot.rules import GROUP_SNAPSHOTS
from kubeforge import resources
from kubeforge.inventory import load
from kubeforge.objects import builtin_objects, manifests, snapshot_crds
from tests.component.controller_manager.manager import Cluster
from tests.component.controller_manager.objects import DRIVER
from tests.csi.group_snapshots import GroupController, Snapshotter

ROOT = Path(__file__).parents[3]
PARAMETERS = {
    "csi.storage.k8s.io/group-snapshotter-secret-name": "disks",
    "csi.storage.k8s.io/group-snapshotter-secret-namespace": "default",
}


@pytest.fixture(scope="module")
def periods() -> dict[str, float]:
    """The CRDs are created after the controller has started, so it finds them only by polling."""
    return {"control_plane.controller_manager.snapshot.controller._POLL_SECONDS": 0.5}


@pytest.fixture
async def driver(cluster: Cluster) -> AsyncIterator[GroupController]:
    inventory = load.load(ROOT / "inventories/local.yml")
    values = manifests.template_values(inventory, b"CA", "", "")
    for manifest in manifests.render(resources.path("templates/addons"), values):
        if manifest["kind"] == snapshot_crds.CRDS.kind and "snapshot" in manifest["spec"]["group"]:
            await builtin_objects.apply_object(cluster.client, manifest)
    secret = {"metadata": {"name": "disks"}, "stringData": {"user": "me"}}
    await cluster.client.create(SECRETS, secret, "default")
    snapshot_class = {
        "metadata": {"name": "k"},
        "driver": DRIVER,
        "deletionPolicy": "Delete",
        "parameters": PARAMETERS,
    }

    async def is_served() -> bool:
        with contextlib.suppress(errors.StatusError):
            await cluster.client.create(GROUP_CLASSES, snapshot_class)
            return True
        return False

    await cluster.eventually(is_served, "the definitions")
    controller = GroupController()
    task = asyncio.create_task(Snapshotter(cluster.client, DRIVER, controller).run())
    try:
        yield controller
    finally:
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task


async def create_bound_pvc(cluster: Cluster, name: str) -> None:
    shared: Object = {"accessModes": ["ReadWriteOnce"], "storageClassName": ""}
    csi = {"driver": DRIVER, "volumeHandle": f"disk-{name}"}
    volume = {**shared, "capacity": {"storage": "1Gi"}, "csi": csi}
    await cluster.client.create(PERSISTENT_VOLUMES, {"metadata": {"name": name}, "spec": volume})
    claim = {**shared, "volumeName": name, "resources": {"requests": {"storage": "1Gi"}}}
    meta = {"name": name, "labels": {"app": "db"}}
    await cluster.client.create(PERSISTENT_VOLUME_CLAIMS, {"metadata": meta, "spec": claim}, "default")
    await cluster.wait_for_object(
        PERSISTENT_VOLUME_CLAIMS, name, lambda obj: obj["status"].get("phase") == "Bound"
    )


async def test_volume_group_snapshot_covers_all_selected_pvcs(
    cluster: Cluster, driver: GroupController
) -> None:
    for name in ("data", "journal"):
        await create_bound_pvc(cluster, name)
    driver.full = True
    spec = {"source": {"selector": {"matchLabels": {"app": "db"}}}, "volumeGroupSnapshotClassName": "k"}
    await cluster.client.create(GROUP_SNAPSHOTS, {"metadata": {"name": "g"}, "spec": spec}, "default")

    def reports_error(group: Object) -> bool:
        return "disks are full" in ((group.get("status") or {}).get("error") or {}).get("message", "")

    await cluster.wait_for_object(GROUP_SNAPSHOTS, "g", reports_error)
    driver.full = False
    group = await cluster.wait_for_object(GROUP_SNAPSHOTS, "g", lambda obj: obj["status"]["readyToUse"])
    assert "error" not in group["status"]
    call = driver.calls[-1]
    assert call.names == ("disk-data", "disk-journal") and call.secrets == {"user": "me"}

    async def members() -> list[Object]:
        snapshots = await cluster.objects(SNAPSHOTS)
        ready = [snapshot for snapshot in snapshots if (snapshot.get("status") or {}).get("readyToUse")]
        return ready if len(ready) == 2 else []

    for member in await cluster.eventually(members, "the members"):
        assert member["status"]["volumeGroupSnapshotName"] == "g"
        assert member["status"]["restoreSize"] == "1Gi"
        content = await cluster.client.get(
            SNAPSHOT_CONTENTS, member["status"]["boundVolumeSnapshotContentName"]
        )
        assert content["status"]["snapshotHandle"] in driver.groups[call.group]

    with pytest.raises(errors.StatusError, match="selector is immutable"):
        changed_selector = {"spec": {"source": {"selector": {"matchLabels": {"app": "web"}}}}}
        await cluster.client.patch(GROUP_SNAPSHOTS, "g", changed_selector, "default")
    with pytest.raises(errors.StatusError, match="exactly one of selector and"):
        await cluster.client.create(
            GROUP_SNAPSHOTS, {"metadata": {"name": "x"}, "spec": {"source": {}}}, "default"
        )

    await cluster.client.delete(GROUP_SNAPSHOTS, "g", "default")
    await cluster.wait_until_deleted(GROUP_SNAPSHOTS, "g")
    await cluster.count(SNAPSHOTS, 0)
    assert driver.groups == {} and driver.calls[-1].secrets == {"user": "me"}

    async def is_clean() -> bool:
        return not [
            *(await cluster.client.list(GROUP_CONTENTS)).items,
            *(await cluster.client.list(SNAPSHOT_CONTENTS)).items,
        ]

    await cluster.eventually(is_clean, "the end of all contents")
