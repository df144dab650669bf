"""Generates seeded sequences of steps. A step is a list of API requests.

Requests contain placeholders: ``$S`` is the sequence's name, ``$WAITING`` the path of its unschedulable pod,
``$GATED`` that of a gated pod, and ``$TERMINATING`` that of a terminating pod.

All sequences of a batch take the same kind of step at the same time. Otherwise one sequence's steps would
make the scheduler retry another's pods, which would hide a missing trigger.
"""

from dataclasses import dataclass, field
from random import Random

from tests.parity.scheduler import pods
from tests.parity.scheduler.pods import NAMESPACES, NODES, PVCS, RACK, ZONE

type Request = tuple[str, str, dict | None]
type Step = list[Request]
DRIVER = "csi.example.com"
STORAGE, DEVICES = "/apis/storage.k8s.io/v1", "/apis/resource.k8s.io/v1"
_STANDARD_ZONE = "topology.kubernetes.io/zone"
_EMPHASES = ("resources", "nodes", "affinity", "spread", "volumes", "preemption", "devices")


@dataclass(frozen=True)
class Batch:
    """Sequences by name. The scheduler is down during the step with the index ``restart_at``."""

    kinds: tuple[str, ...]
    restart_at: int
    sequences: dict[str, list[Step]]
    with_extenders: bool = False


def _access_modes(pvc_name: str) -> list[str]:
    return ["ReadWriteOncePod" if pvc_name == PVCS[0] else "ReadWriteOnce"]


@dataclass
class _Generator:
    """Generates one sequence. Each public method returns a step of the kind with its name."""

    rng: Random
    emphasis: str
    pod_paths: list[str] = field(default_factory=list)
    volume_count: int = 0
    without_pre_bound_pv: list[str] = field(default_factory=lambda: list(PVCS))

    def set_up(self) -> Step:
        step = [
            ("POST", "/api/v1/namespaces", {"metadata": {"name": name, "labels": {"team": "$S"}}})
            for name in NAMESPACES[: 2 if self.emphasis == "affinity" else 1]
        ]
        for name in NODES[: self.rng.randint(2, 3)]:
            step += self.create_node(name)
        if self.emphasis == "volumes":
            for name in NODES[:3]:
                step.append(("POST", f"{STORAGE}/csinodes", self._csi_node(name)))
            for name in PVCS[: self.rng.randint(2, 3)]:
                step += self.create_pv() + self.create_pvc(name)
        if self.emphasis == "devices":
            step += self.create_devices() + [self._resource_claim(name) for name in pods.RESOURCE_CLAIMS]
        if self.emphasis == "preemption":
            step += self.create_pdb()
        if self.rng.random() < 0.3:  # A Service's pods are spread by default.
            spec = {"clusterIP": "None", "selector": {"app": "web"}}
            step.append(
                ("POST", "/api/v1/namespaces/$S/services", {"metadata": {"name": "web"}, "spec": spec})
            )
        return step

    def _node_labels(self) -> dict:
        zone = self.rng.choice(("x", "x", "y", "y", None))
        return {ZONE: zone, _STANDARD_ZONE: zone, RACK: self.rng.choice(("1", "2", "3", "", None))}

    def _taints(self) -> list[dict]:
        effect = self.rng.choice(("NoSchedule", "PreferNoSchedule", "NoExecute"))
        taint = {"key": "dedicated", "value": self.rng.choice(pods.APPS), "effect": effect}
        return [taint] if self.rng.random() < (0.5 if self.emphasis == "nodes" else 0.15) else []

    def _allocatable(self) -> dict:
        return {
            "cpu": self.rng.choice(("2", "3") if self.emphasis == "preemption" else ("2", "4", "8")),
            "memory": self.rng.choice(("2Gi", "4Gi", "8Gi")),
            "pods": self.rng.choice(("2", "4", "110")),
            "ephemeral-storage": "2",
            pods.GPU: self.rng.choice("012"),
        }

    def create_node(self, name: str = "") -> Step:
        name = name or self.rng.choice(NODES)
        labels = {key: value for key, value in self._node_labels().items() if value is not None}
        images = [
            {"names": [image], "sizeBytes": size << 20}
            for bit, (image, size) in enumerate(pods.IMAGES.items())
            if NODES.index(name) >> bit & 1
        ]
        node = {
            "metadata": {"name": name, "labels": {**labels, "sequence": "$S", pods.HOSTNAME: name}},
            "spec": {"taints": self._taints()},
            "status": {"allocatable": self._allocatable(), "images": images},
        }
        return [("POST", "/api/v1/nodes", node)]

    def _node_path(self) -> str:
        return f"/api/v1/nodes/{self.rng.choice(NODES[:3])}"

    def delete_node(self) -> Step:
        return [("DELETE", self._node_path(), None)]

    def label_node(self) -> Step:
        return [("PATCH", self._node_path(), {"metadata": {"labels": self._node_labels()}})]

    def taint_node(self) -> Step:
        return [("PATCH", self._node_path(), {"spec": {"taints": self._taints()}})]

    def cordon_node(self) -> Step:
        return [("PATCH", self._node_path(), {"spec": {"unschedulable": self.rng.random() < 0.5}})]

    def resize_node(self) -> Step:
        return [("PATCH", f"{self._node_path()}/status", {"status": {"allocatable": self._allocatable()}})]

    def label_namespace(self) -> Step:
        patch = {"metadata": {"labels": {"team": self.rng.choice(("$S", None))}}}
        return [("PATCH", f"/api/v1/namespaces/{self.rng.choice(NAMESPACES)}", patch)]

    def create_pod(self) -> Step:
        pod = pods.random_pod(self.rng, f"pod-{len(self.pod_paths):02}", self.emphasis)
        collection = f"/api/v1/namespaces/{pod['metadata']['namespace']}/pods"
        self.pod_paths.append(f"{collection}/{pod['metadata']['name']}")
        return [("POST", collection, pod)]

    def create_pod_with_failed_write(self) -> Step:
        resource = self.rng.choice(("pods/binding", "pods/status", "pods", "persistentvolumeclaims"))
        rule = {
            "users": ["system:kube-scheduler"],
            "namespaces": ["$S"],
            "verbs": ["create", "update", "patch", "delete"],
            "resources": [resource],
            "refuse": self.rng.choice((500, 503)),
            "count": 1,
        }
        return [("PUT", "/debug/faults/$S", {"rules": [rule]}), *self.create_pod()]

    def _pod_path(self) -> str:
        return self.rng.choice(self.pod_paths)

    def delete_pod(self) -> Step:
        return [("DELETE", self._pod_path(), {"gracePeriodSeconds": self.rng.choice((0, 0, 30))})]

    def remove_terminating_pod(self) -> Step:
        return [
            ("PATCH", "$TERMINATING", {"metadata": {"finalizers": None}}),
            ("DELETE", "$TERMINATING", {"gracePeriodSeconds": 0}),
        ]

    def finish_pod(self) -> Step:
        phase = self.rng.choice(("Succeeded", "Failed"))
        return [("PATCH", f"{self._pod_path()}/status", {"status": {"phase": phase}})]

    def label_pod(self) -> Step:
        path = self.rng.choice((self._pod_path(), "$WAITING"))
        return [("PATCH", path, {"metadata": {"labels": {"app": self.rng.choice(pods.APPS)}}})]

    def resize_pod(self) -> Step:
        container = {"name": "main", "resources": {"requests": {"cpu": self.rng.choice(("100m", "1200m"))}}}
        return [("PATCH", f"{self._pod_path()}/resize", {"spec": {"containers": [container]}})]

    def report_pod_resources(self) -> Step:
        """Reports other requests than the spec has, as the kubelet does during a resize."""
        requests = {"cpu": self.rng.choice(("100m", "1800m"))}
        status = {"name": "main", "allocatedResources": requests, "resources": {"requests": requests}}
        return [("PATCH", f"{self._pod_path()}/status", {"status": {"containerStatuses": [status]}})]

    def add_toleration(self) -> Step:
        operation = {"op": "add", "path": "/spec/tolerations/-", "value": pods.random_toleration(self.rng)}
        return [("JSON_PATCH", "$WAITING", operation)]

    def remove_gate(self) -> Step:
        return [("PATCH", "$GATED", {"spec": {"schedulingGates": None}})]

    def create_pdb(self) -> Step:
        app, path = self.rng.choice(pods.APPS), "/apis/policy/v1/namespaces/$S/poddisruptionbudgets"
        spec = {"minAvailable": 1, "selector": {"matchLabels": {"app": app}}}
        step = [("POST", path, {"metadata": {"name": app}, "spec": spec})]
        if not self.pod_paths and self.rng.random() < 0.5:  # Later, a pod could see either status.
            step.append(("PATCH", f"{path}/{app}/status", {"status": {"disruptionsAllowed": 1}}))
        return step

    def _csi_node(self, name: str) -> dict:
        driver = {"name": DRIVER, "nodeID": name, "allocatable": {"count": self.rng.randint(0, 2)}}
        return {"metadata": {"name": name}, "spec": {"drivers": [driver]}}

    def delete_csi_node(self) -> Step:
        return [("DELETE", f"{STORAGE}/csinodes/{self.rng.choice(NODES[:3])}", None)]

    def _pv(self, pvc_name: str) -> dict:
        self.volume_count += 1
        name = f"$S-pv-{self.volume_count}"
        spec = {
            # No two PVs have the same size, so that the smallest one that fits is unique.
            "capacity": {"storage": f"{self.rng.randint(1, 3) * 1024 + self.volume_count}Mi"},
            "accessModes": _access_modes(pvc_name),
            "storageClassName": self.rng.choice(("static", "dynamic")),
            "csi": {"driver": DRIVER, "volumeHandle": name},
        }
        labels = {"sequence": "$S"}
        if self.rng.random() < 0.6:
            expression = {"key": ZONE, "operator": "In", "values": [self.rng.choice("xy")]}
            spec["nodeAffinity"] = {"required": {"nodeSelectorTerms": [{"matchExpressions": [expression]}]}}
        elif self.rng.random() < 0.5:
            labels[_STANDARD_ZONE] = self.rng.choice(("x", "y", "x__y"))
        return {"metadata": {"name": name, "labels": labels}, "spec": spec}

    def create_pv(self) -> Step:
        pvc_name = self.rng.choice(PVCS)
        pv = self._pv(pvc_name)
        if self.rng.random() < 0.3 and pvc_name in self.without_pre_bound_pv:
            self.without_pre_bound_pv.remove(pvc_name)
            pv["spec"]["claimRef"] = {"namespace": "$S", "name": pvc_name}
        status_path = f"/api/v1/persistentvolumes/{pv['metadata']['name']}/status"
        return [
            ("POST", "/api/v1/persistentvolumes", pv),
            ("PATCH", status_path, {"status": {"phase": "Available"}}),
        ]

    def create_pvc(self, name: str = "") -> Step:
        name = name or self.rng.choice(PVCS)
        spec = {
            "resources": {"requests": {"storage": f"{self.rng.randint(1, 2) * 1024 - PVCS.index(name)}Mi"}},
            "accessModes": _access_modes(name),
            "storageClassName": self.rng.choice(
                ("static", "static", "dynamic", "dynamic", "zonal", "immediate")
            ),
            "selector": {"matchLabels": {"sequence": "$S"}},
        }
        pvc = {"metadata": {"name": name}, "spec": spec}
        step = [("POST", "/api/v1/namespaces/$S/persistentvolumeclaims", pvc)]
        if self.rng.random() < 0.3:
            pv = self._pv(name)
            spec["volumeName"] = pv["metadata"]["name"]
            pvc["metadata"]["annotations"] = {"pv.kubernetes.io/bind-completed": "yes"}
            if self.rng.random() < 0.9:
                step.insert(0, ("POST", "/api/v1/persistentvolumes", pv))
        return step

    def delete_pvc(self) -> Step:
        return [("DELETE", f"/api/v1/namespaces/$S/persistentvolumeclaims/{self.rng.choice(PVCS)}", None)]

    def create_devices(self) -> Step:
        node = self.rng.choice(NODES[:3])
        spec = {
            "driver": "gpu.example.com",
            "nodeName": node,
            "pool": {"name": node, "generation": 1, "resourceSliceCount": 1},
            "devices": [{"name": f"gpu-{index}"} for index in range(self.rng.randint(1, 3))],
        }
        return [("POST", f"{DEVICES}/resourceslices", {"metadata": {"name": node}, "spec": spec})]

    def _resource_claim(self, name: str) -> Request:
        amount = self.rng.choice(({"count": 1}, {"count": 2}, {"allocationMode": "All"}))
        device_class = self.rng.choice(("gpu", "gpu", "gpu", "gpu", "missing"))
        request = {"name": "gpu", "exactly": {"deviceClassName": device_class, **amount}}
        claim = {"metadata": {"name": name}, "spec": {"devices": {"requests": [request]}}}
        return "POST", f"{DEVICES}/namespaces/$S/resourceclaims", claim


#: The kinds of steps that follow pod creations, with how often a deck of them has each.
_CHANGES = {
    name: 3 if name in ("delete_pod", "remove_terminating_pod") else 1
    for name in vars(_Generator)
    if callable(getattr(_Generator, name)) and name[0] != "_" and name not in ("set_up", "create_pod")
}


def generate_batch(seed: int, size: int, changes: int = 12) -> Batch:
    """Returns ``size`` sequences. Each has ``changes`` changes to the cluster between pod creations."""
    rng = Random(seed)
    kinds = ["set_up", *["create_pod"] * 4]
    for kind in rng.sample(list(_CHANGES), changes, counts=list(_CHANGES.values())):
        kinds += [kind, "create_pod"] if rng.random() < 0.6 else [kind]
    sequences = {}
    for index in range(size):
        generator = _Generator(Random(f"{seed}-{index}"), _EMPHASES[index % len(_EMPHASES)])
        sequences[f"s{seed}-{index}"] = [getattr(generator, kind)() for kind in kinds]
    return Batch(tuple(kinds), rng.randrange(5, len(kinds)), sequences)
