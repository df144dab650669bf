"""A namespace of a development cluster, with an inventory and a state for its simulated nodes."""

import msgspec

from control_plane.api import meta, node_storage, resources
from kubeforge import api_session
from kubeforge.dev import launch
from kubeforge.effects import assessment
from kubeforge.effects.model import Disruption, Effects
from kubeforge.inventory import model as inventories
from kubeforge.state import local as states
from tests.support.waiting import eventually
from tests.unit.kubeforge.migrations.sites import load_inventory

FIRST, SECOND = "node-1", "node-2"
HOSTNAME = "kubernetes.io/hostname"


def machine(name: str, group: str = "control_plane", **fields) -> inventories.Machine:
    return inventories.Machine(name=name, address="10.88.0.11", groups=(group,), **fields)


class Site:
    """One namespace of the module's cluster."""

    def __init__(self, running: launch.RunningCluster, directory, namespace: str) -> None:
        self.namespace, self.state = namespace, states.ClusterState(directory / "state")
        states.write_atomic(self.state.super_admin_kubeconfig, running.kubeconfig.read_bytes())
        self._inventory = load_inventory(directory)
        self.create(resources.NAMESPACES, namespace)
        eventually(lambda: self.items(resources.SERVICE_ACCOUNTS), "the default ServiceAccount")

    def inventory(self, *machines: inventories.Machine) -> inventories.Inventory:
        machines = machines or (machine(FIRST), machine(SECOND))
        return msgspec.structs.replace(self._inventory, machines=machines)

    def call(self, work):
        return api_session.run(self.state, work)

    def _scope(self, resource) -> str:
        return self.namespace if resource.namespaced else ""

    def create(self, resource, name: str, labels=None, **fields):
        body = {"metadata": {"name": name, "labels": labels or {}}, **fields}
        return self.call(lambda api: api.create(resource, body, self._scope(resource)))

    def patch(self, resource, name: str, patch) -> None:
        self.call(lambda api: api.patch(resource, name, patch, self._scope(resource)))

    def delete(self, resource, name: str) -> None:
        self.call(lambda api: api.delete(resource, name, self._scope(resource)))

    def items(self, resource=resources.PODS):
        return self.call(lambda api: api.list(resource, self._scope(resource))).items

    def deploy(self, name: str, replicas=1, *, on="", cpu="", kind=resources.DEPLOYMENTS, **spec) -> None:
        main = {"name": "main", "image": "web", "resources": {"requests": {"cpu": cpu} if cpu else {}}}
        spec = {"terminationGracePeriodSeconds": 0, "containers": [main], **spec}
        if on:
            term = {"matchExpressions": [{"key": HOSTNAME, "operator": "In", "values": [on]}]}
            preferred = [{"weight": 100, "preference": term}]
            spec["affinity"] = {
                "nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": preferred}
            }
        template = {"metadata": {"labels": {"app": name}}, "spec": spec}
        size = {"replicas": replicas} if kind is not resources.DAEMON_SETS else {}
        self.create(
            kind, name, spec={"selector": {"matchLabels": {"app": name}}, "template": template, **size}
        )

    def local_volume(self, node: str):
        """Returns the volumes of a pod that uses a new local PV."""
        size, modes = {"storage": "1Gi"}, {"accessModes": ["ReadWriteOnce"], "storageClassName": ""}
        term = {"matchExpressions": [{"key": HOSTNAME, "operator": "In", "values": [node]}]}
        spec = {
            "capacity": size,
            "csi": {"driver": node_storage.DRIVER, "volumeHandle": self.namespace},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
        }
        self.create(
            resources.PERSISTENT_VOLUMES, self.namespace, {node_storage.NODE_LABEL: node}, spec=spec | modes
        )
        claim = {"resources": {"requests": size}, "volumeName": self.namespace}
        self.create(resources.PERSISTENT_VOLUME_CLAIMS, "data", spec=claim | modes)
        return [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]

    def wait_for_ready(self, count: int) -> None:
        eventually(
            lambda: sum(meta.is_condition_true(pod, "Ready") for pod in self.items()) == count, "ready pods"
        )

    def effects(self, inventory: inventories.Inventory | None = None, **fields) -> Effects:
        found = assessment.assess(self.state, inventory, Disruption(**fields))
        assert found.is_known and not any("not known" in note for note in found.notes), found.notes
        return msgspec.structs.replace(
            found,
            workloads=tuple(item for item in found.workloads if item.workload.namespace == self.namespace),
            data=tuple(loss for loss in found.data if loss.owner.namespace == self.namespace),
        )
