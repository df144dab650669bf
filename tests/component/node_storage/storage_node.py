"""A real node-storage process, API server and controller manager. The test acts as the scheduler.

It uses the add-on's own objects, so its identity and permissions are those of an installed cluster.
It has the capabilities and the umask of its unit.
"""

import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from control_plane.api.meta import Object, labels_of
from control_plane.api.node_storage import DRIVER, NODE_LABEL
from control_plane.api.resources import NODES, PERSISTENT_VOLUME_CLAIMS, STORAGE_CLASSES
from control_plane.client.rest import Client
from control_plane.node.kubelet.volumes import mounts
from control_plane.node.storage import provisioning_rules
from kubeforge import resources
from kubeforge.inventory import load
from kubeforge.objects import builtin_objects, manifests
from tests.component.live_apiserver import RunningServer
from tests.ports import free_port
from tests.support import unit_sandbox

ROOT = Path(__file__).parents[3]
NODE = "n1"
SELECTED = "volume.kubernetes.io/selected-node"


def node_storage_objects() -> list[Object]:
    """Return the add-on's objects as they are in an installed cluster."""
    inventory = load.load(ROOT / "inventories/local.yml")
    rendered = manifests.render(
        resources.path("templates/addons"), manifests.template_values(inventory, b"CA", "", "")
    )
    return [obj for obj in rendered if labels_of(obj).get(manifests.ADDON_LABEL) == "node-storage"]


class StorageNode:
    def __init__(self, server: RunningServer, name: str = NODE) -> None:
        self.server, self.name = server, name
        # A socket's path may not be longer than 107 characters.
        self.folder = Path(tempfile.mkdtemp(prefix="kf-storage-"))
        self.volumes = self.folder / "volumes"
        self.volumes.mkdir(mode=0o700)
        self.socket = self.folder / f"kubelet/plugins_registry/{DRIVER}-reg.sock"
        self.process: subprocess.Popen[bytes] | None = None

    async def install(self, client: Client) -> None:
        for obj in node_storage_objects():
            await builtin_objects.apply_object(client, obj)
        await client.create(NODES, {"metadata": {"name": NODE, "labels": {NODE_LABEL: NODE}}})
        retained = {
            "metadata": {"name": "retained"},
            "provisioner": DRIVER,
            "volumeBindingMode": "WaitForFirstConsumer",
            "reclaimPolicy": "Retain",
        }
        await client.create(STORAGE_CLASSES, retained)

    @property
    def log(self) -> str:
        return (self.folder / "log").read_text()

    def start(self) -> None:
        kubeconfig = self.server.kubeconfig(f"system:node-storage:{self.name}", "system:node-storages")
        command = [
            *unit_sandbox.command_prefix("node_storage"),
            *(sys.executable, "-m", "control_plane.node.storage", f"--hostname-override={self.name}"),
            f"--kubeconfig={kubeconfig}",
            *(f"--path={self.volumes}", f"--kubelet-root-dir={self.folder / 'kubelet'}"),
            f"--healthz-bind-address=127.0.0.1:{free_port()}",
        ]
        with (self.folder / "log").open("ab") as log:
            self.process = subprocess.Popen(command, cwd=ROOT, stdout=log, stderr=log, umask=0o077)

    def stop(self, number: int = signal.SIGTERM) -> int:
        assert self.process is not None
        if self.process.poll() is None:
            self.process.send_signal(number)
        return self.process.wait(60)

    def close(self) -> None:
        self.stop()
        for point in mounts.mount_points_below(str(self.folder)):
            mounts.unmount(point)
        shutil.rmtree(self.folder)

    def names(self) -> set[str]:
        return {path.name for path in self.volumes.iterdir()}


def is_bound(obj: Object) -> bool:
    return bool(obj["status"]["phase"] == "Bound")


async def create_pvc(client: Client, name: str, size: str = "1Mi", *, node: str = NODE, **spec: Any) -> str:
    """Create a PVC whose first pod was scheduled to ``node``, and return its PV's name."""
    pvc_spec = {
        "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": size}},
        "storageClassName": "node-storage",
        **spec,
    }
    metadata = {"name": name, "annotations": {SELECTED: node} if node else {}}
    created = await client.create(
        PERSISTENT_VOLUME_CLAIMS, {"metadata": metadata, "spec": pvc_spec}, "default"
    )
    return provisioning_rules.volume_name_for(created)
