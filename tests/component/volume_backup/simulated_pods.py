"""Stands in for the scheduler and the kubelets of a site's pods, each of which has one PVC."""

import contextlib
import threading
from collections.abc import Iterator
from typing import Any

from control_plane.api import errors, meta, resources
from control_plane.client import rest
from control_plane.lib.volume_copies import records
from control_plane.node.kubelet.volumes import mounts
from control_plane.node.storage import directories
from kubeforge.workloads import controllers
from tests.component.volume_backup.backup_site import Site


class Pods:
    """A pod is ready after ``rounds_to_start`` rounds, unless its name or its node is ``broken``.

    ``ready`` has the names of the ready pods in each round. Only n1 mounts volumes, because the nodes share
    one mount table.
    """

    def __init__(self, site: Site) -> None:
        self._site, self._rounds, self._mounts = site, dict[str, int](), dict[str, str]()
        self.broken, self.rounds_to_start, self.ready = set[str](), 0, [set[str]()]

    async def advance(self, api: rest.Client) -> None:
        pods = (await api.list(resources.PODS, "default")).items
        self.ready.append(set(map(meta.name_of, filter(controllers.is_ready, pods))))
        for pod in pods:
            with contextlib.suppress(errors.StatusError):  # The next round sees what has changed.
                await self._advance_pod(api, pod)

    async def _advance_pod(self, api: rest.Client, pod: Any) -> None:
        name, uid, node = meta.name_of(pod), meta.uid_of(pod), pod["spec"].get("nodeName")
        if meta.is_deleting(pod):
            if uid in self._mounts:
                mounts.unmount(self._mounts.pop(uid))
            await api.delete(resources.PODS, name, "default", uid=uid, grace_period_seconds=0)
            return
        claim = pod["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"]
        volume = (await api.get(resources.PERSISTENT_VOLUME_CLAIMS, claim, "default"))["spec"]["volumeName"]
        if not node:
            target = {
                "kind": "Node",
                "name": records.node_of(await api.get(resources.PERSISTENT_VOLUMES, volume)),
            }
            binding = {"apiVersion": "v1", "kind": "Binding", "metadata": {"name": name}, "target": target}
            await api.create(resources.PODS, binding, "default", name=name, subresource="binding")
        elif uid in self._rounds or self._start(uid, volume, node):
            self._rounds[uid] -= 1
            is_ready = self._rounds[uid] < 0 and self.broken.isdisjoint((name, node))
            status = {"phase": "Running", "conditions": [{"type": "Ready", "status": str(is_ready)}]}
            if pod["status"]["phase"] != "Running" or is_ready != controllers.is_ready(pod):
                patch = {"metadata": {"uid": uid}, "status": status}
                await api.patch(resources.PODS, name, patch, "default", subresource="status")

    def _start(self, uid: str, volume: str, node: str) -> bool:
        path = self._site.path(volume, node)
        if (path.parent / f"{directories.HOLD_PREFIX}{volume}").exists() or not path.is_dir():
            return False
        if node == "n1":
            (target := self._site.nodes[node].folder / "mounts" / uid).mkdir(parents=True)
            mounts.mount(str(path), str(target), "", mounts.MS_BIND)
            self._mounts[uid] = str(target)
        self._rounds[uid] = self.rounds_to_start
        return True


@contextlib.contextmanager
def running(site: Site) -> Iterator[Pods]:
    pods, stop = Pods(site), threading.Event()
    status = {"status": {"allocatable": {"pods": "50", "cpu": "4", "memory": "8Gi"}}}
    for node in site.nodes:
        site.api(lambda api, node=node: api.patch(resources.NODES, node, {"spec": {"taints": None}}))
        site.api(lambda api, node=node: api.patch(resources.NODES, node, status, subresource="status"))

    def run() -> None:
        while not stop.wait(1.0):
            site.api(pods.advance)

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield pods
    finally:
        stop.set()
        thread.join()
