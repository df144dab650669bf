"""The large cluster's workloads and add-ons, and the development cluster that runs them."""

import asyncio
import contextlib
import ipaddress
import itertools
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import yaml

from control_plane.api import meta, node_storage, pvc_matching, resources
from control_plane.apiserver.storage import sqlite_table
from control_plane.dev.simulation import nodes
from control_plane.lib.datastore_files import entries
from control_plane.node.storage import provisioning_rules
from tests.interruptions import cluster, invariants, machines, workloads
from tests.support import dataset

SHAPES = ("spread", "one-namespace")

_MACHINES, _PVCS, _ADDONS, _REPLICAS = 50, 500, 30, 20
_CONCURRENT_CREATES, _POLL_SECONDS, _LOAD_SECONDS = 8, 5, 1800
_PHASES = (
    ("PersistentVolumeClaim", "ConfigMap", "Secret"),
    ("StatefulSet", "Deployment"),
    ("Service", "PodDisruptionBudget"),
)


class Size(NamedTuple):
    """At `scale` 1, the cluster has the objects of `Dataset`, 500 PVCs, 30 add-ons and 50 machines."""

    scale: float
    shape: str

    @property
    def workers(self) -> tuple[str, ...]:
        return tuple(f"w{number}" for number in range(1, max(4, round(_MACHINES * self.scale))))

    @property
    def addons(self) -> int:
        return max(2, round(_ADDONS * self.scale))

    @property
    def volumes(self) -> dict[str, str]:
        """The node of each local volume. w1 has none, so that it can be removed."""
        names = (f"pvc-{number + 1:08}-0000-0000-0000-{0:012}" for number in range(round(_PVCS * self.scale)))
        return dict(zip(names, itertools.cycle(self.workers[1:])))


def _workload(kind: str, pod: meta.Object, replicas: int, namespace: str) -> meta.Object:
    """Return a workload whose pods are like this one of the data set."""
    labels = {key: value for key, value in pod["metadata"]["labels"].items() if key != "pod-template-hash"}
    name, spec = labels["app.kubernetes.io/name"], pod["spec"].copy()
    del spec["nodeName"]
    template = {"metadata": {"labels": labels, "annotations": pod["metadata"]["annotations"]}, "spec": spec}
    selector = {"matchLabels": {"app.kubernetes.io/name": name}}
    return _object(f"apps/v1/{kind}", name, namespace) | {
        "spec": {"replicas": replicas, "selector": selector, "template": template}
    }


def _object(kind: str, name: str, namespace: str = "", **fields: object) -> meta.Object:
    api_version, _, kind = kind.rpartition("/")
    metadata = {"name": name, **({"namespace": namespace} if namespace else {})}
    return {"apiVersion": api_version, "kind": kind, "metadata": metadata, **fields}


def _companions(workload: meta.Object) -> Iterator[meta.Object]:
    name, namespace, selector = (
        meta.name_of(workload),
        meta.namespace_of(workload),
        workload["spec"]["selector"],
    )
    yield _object("v1/ConfigMap", f"{name}-config", namespace, data={"config.yaml": "key: value\n" * 100})
    yield _object("v1/Secret", f"{name}-credentials", namespace, stringData={"password": name})
    service = {"selector": selector["matchLabels"], "ports": [{"port": 80, "targetPort": 8080}]}
    yield _object("v1/Service", name, namespace, spec=service)
    budget = {"selector": selector, "maxUnavailable": "25%"}
    yield _object("policy/v1/PodDisruptionBudget", name, namespace, spec=budget)


def _workloads(size: Size) -> Iterator[meta.Object]:
    """Each twenty pods are a StatefulSet of one with a PVC, and a Deployment that is scaled up later."""
    pods = itertools.islice(dataset.Dataset(scale=size.scale).pods(), 0, None, _REPLICAS)
    for pod, volume in zip(pods, size.volumes, strict=False):
        namespace = dataset.NAMESPACES[0] if size.shape == "one-namespace" else meta.namespace_of(pod)
        deployment = _workload("Deployment", pod, 1, namespace)
        yield from (*_companions(deployment), deployment)
        name = f"{meta.name_of(deployment)}-db"
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
        claim |= {"storageClassName": "node-storage", "volumeName": volume}
        yield _object("v1/PersistentVolumeClaim", name, namespace, spec=claim)
        pod["metadata"]["labels"]["app.kubernetes.io/name"] = name
        pod["spec"]["volumes"] = [{"name": "config", "persistentVolumeClaim": {"claimName": name}}]
        yield _workload("StatefulSet", pod, 1, namespace)


def _multiply_pods(datastore: Path, workers: Sequence[meta.Object]) -> None:
    """Scale the Deployments up in a stopped datastore, in a small part of the time that controllers take."""
    places = ((node, number) for number in itertools.count() for node in workers)
    with contextlib.closing(sqlite_table.Table(datastore, "OFF")) as table:
        for kind in ("deployments", "replicasets", "pods"):
            prefix = f"/registry/{kind}/team-"
            for row in table.list_page(prefix, prefix, 0, 0).items:
                obj = entries.decode(row.value)
                if kind != "pods":
                    obj["spec"]["replicas"] = _REPLICAS - 1
                    table.update(row.key, entries.encode(obj, b""), row.revision, 0.0)
                elif meta.controller_of(obj)["kind"] == "ReplicaSet":
                    for index in range(_REPLICAS - 2):
                        pod = _moved(obj, f"{meta.name_of(obj)}{index}", *next(places))
                        table.create(f"{row.key}{index}", entries.encode(pod, b""), 0.0)
        table.commit()


def _moved(pod: meta.Object, name: str, node: meta.Object, number: int) -> meta.Object:
    """Return a copy of a running pod on a node, with an address from the end of that node's CIDR."""
    host = node["status"]["addresses"][0]["address"]
    address = str(ipaddress.ip_network(node["spec"]["podCIDR"])[-2 - number])
    addresses = {"hostIP": host, "hostIPs": [{"ip": host}], "podIP": address, "podIPs": [{"ip": address}]}
    return meta.with_metadata(pod, name=name, uid=meta.new_uid()) | {
        "spec": pod["spec"] | {"nodeName": meta.name_of(node)},
        "status": pod["status"] | addresses,
    }


def _is_ready(obj: meta.Object) -> bool:
    if obj["kind"] == "PersistentVolumeClaim":
        return obj["status"].get("phase") == "Bound"
    return obj["status"].get("availableReplicas") == obj["spec"]["replicas"]


def write_addons(directory: Path, size: Size) -> list[dict[str, Any]]:
    """Write charts and manifests in turn, each of 18 objects with two CRDs. Return their settings."""
    settings, data = [], dataset.Dataset(seed=2)
    pods, crds = data.pods(), (crd for index, crd in enumerate(data.crds()) if index % 20)
    for number in range(size.addons):
        name = f"addon-{number}"
        objects = [_object("v1/ServiceAccount", "workload")]
        for deployment in (_workload("Deployment", next(pods), 1, "") for _ in range(3)):
            objects += (*_companions(deployment), deployment)
        for crd in itertools.islice(crds, 2):
            crd["spec"]["group"] = f"{name}.example.com"
            crd["metadata"]["name"] = f"{crd['spec']['names']['plural']}.{name}.example.com"
            objects.append(crd)
        text, path = yaml.dump_all(objects, Dumper=_Dumper), directory / "addons" / name
        (path / "templates").mkdir(parents=True, exist_ok=True)
        if number % 2:
            source: dict[str, Any] = {"manifests": [f"addons/{name}/templates"]}
        else:
            source = {"chart": {"name": f"./addons/{name}", "values": {"color": "blue"}}}
            (path / "Chart.yaml").write_text(f"apiVersion: v2\nname: {name}\nversion: 1.0.0\n")
            text += "---\n" + yaml.safe_dump(_object("v1/ConfigMap", name, data={"a": "{{ .Values.color }}"}))
        (path / "templates/all.yaml").write_text(text)
        settings.append({"name": name, "namespace": name, **source})
    return settings


class _Dumper(yaml.CSafeDumper):
    def ignore_aliases(self, data: object) -> bool:
        return True


class _Unchecked(invariants.Invariants):
    async def watches(self, api: object) -> list:
        return []

    def check_machines(self, _: object) -> None:
        pass


class Server(cluster.Server):
    """The simulator's cluster with larger nodes, and without the checks that would watch every object."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._invariants = _Unchecked(())
        nodes._DEFAULT_CAPACITY |= {"pods": "500", "cpu": "256", "memory": "1Ti"}

    async def objects(self) -> list[meta.Object]:
        """Return only those that the stand-ins for volumes read."""
        api = self._cluster.client
        pods = await api.list(resources.PODS, "shop", label_selector="app=ledger")
        return [*(await api.list(resources.PERSISTENT_VOLUMES)).items, *pods.items]

    async def load(self, scale: float, shape: str) -> None:
        """Create the workloads, and wait until their pods are ready."""
        api, size, data = self._cluster.client, Size(scale, shape), dataset.Dataset(scale=scale)
        for name in size.workers:
            await api.patch(resources.NODES, name, {"metadata": {"labels": {node_storage.NODE_LABEL: name}}})
        await api.create(resources.NAMESPACES, {"metadata": {"name": "shop"}})
        for part in (data.namespaces(), data.helm_secrets(), data.crds()):
            for _, objects in itertools.groupby(part, lambda obj: obj["kind"]):
                await self._create(objects, {})
        await workloads.deploy_ledger(api)
        # In this order, the controllers and the scheduler repeat the least work.
        objects = list(_workloads(size))
        for kinds in _PHASES:
            await self._create((obj for obj in objects if obj["kind"] in kinds), size.volumes)
            await self._wait_until_ready()
        workers = [node for node in (await api.list(resources.NODES)).items if meta.name_of(node) != "cp1"]
        await self._stack.aclose()
        _multiply_pods(self._machines["cp1"].path(machines.DATASTORE), workers)
        await self._start()
        await self._wait_until_ready()

    async def _wait_until_ready(self) -> None:
        async with asyncio.timeout(_LOAD_SECONDS):
            for resource in (
                resources.PERSISTENT_VOLUME_CLAIMS,
                resources.STATEFUL_SETS,
                resources.DEPLOYMENTS,
            ):
                while not all(map(_is_ready, (await self._cluster.client.list(resource)).items)):
                    await self.settle(_POLL_SECONDS)
                    await asyncio.sleep(_POLL_SECONDS)

    async def _create(self, objects: Iterable[meta.Object], node_of_volume: dict[str, str]) -> None:
        api = self._cluster.client

        async def create_remaining() -> None:
            for obj in remaining:
                if node := node_of_volume.get(obj.get("spec", {}).get("volumeName")):
                    obj["metadata"]["annotations"] = {pvc_matching.SELECTED_NODE: node}
                created = await api._request_json("POST", dataset.collection_path(obj), body=obj)
                if node:
                    pv = provisioning_rules.build_pv(created, {}, node)
                    pv["metadata"]["name"] = pv["spec"]["csi"]["volumeHandle"] = obj["spec"]["volumeName"]
                    await api.create(resources.PERSISTENT_VOLUMES, pv)

        remaining = iter(objects)
        await asyncio.gather(*(create_remaining() for _ in range(_CONCURRENT_CREATES)))
