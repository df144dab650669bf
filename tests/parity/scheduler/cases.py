"""Sequences for the cases that random steps do not reach, such as extenders and storage capacity.

Each case is up to three steps. Its pods can use only its own nodes, and ``$S`` stands for its name.
"""

import json

from tests.parity.scheduler.pods import HOSTNAME, REQUIRED
from tests.parity.scheduler.scripted_extender import CACHED, IGNORABLE, UNCACHED
from tests.parity.scheduler.sequences import DEVICES, STORAGE, Batch, Step

_PODS, _PVCS = "/api/v1/namespaces/$S/pods", "/api/v1/namespaces/$S/persistentvolumeclaims"
_DRIVER = "$S.example.com"
A, B = "$S-a", "$S-b"


def _create(path: str, name: str, metadata: dict | None = None, **fields) -> Step:
    return [("POST", path, {"metadata": {"name": name, **(metadata or {})}, **fields})]


def _node(name: str, labels: dict | None = None, **allocatable: str) -> Step:
    metadata = {"labels": {"sequence": "$S", HOSTNAME: name, **(labels or {})}}
    status = {"allocatable": {"cpu": "2", "memory": "2Gi", "pods": "9"} | allocatable}
    return _create("/api/v1/nodes", name, metadata, status=status)


def _pod(number: int, limits: dict | None = None, metadata: dict | None = None, **spec) -> Step:
    container = {"name": "main", "image": "none", "resources": {"limits": limits or {}}}
    spec = {"containers": [container], "nodeSelector": {"sequence": "$S"}, **spec}
    return _create(_PODS, f"pod-{number:02}", metadata, spec=spec)


#: If nothing else decides, a pod goes to the larger node, A.
_NODES = _node(A, cpu="8", memory="8Gi") + _node(B)


def _extended_pod(resource: str, cpu: str = "1", priority: str = "medium", **responses) -> Step:
    texts = {verb: text if isinstance(text, str) else json.dumps(text) for verb, text in responses.items()}
    return _pod(9, {resource: "1", "cpu": cpu}, {"annotations": texts}, priorityClassName=priority)


def _scored(*scores: dict | None) -> list[Step]:
    return [_NODES, _extended_pod(CACHED, filter={"NodeNames": [A, B]}, prioritize=scores)]


_FULL_NODES = _NODES + _pod(1, {"cpu": "8"}, nodeName=A) + _pod(2, {"cpu": "2"}, nodeName=B)
_EXTENDERS = {
    "missing-score": _scored({"Host": A}, {"host": B, "SCORE": 1}),
    "null-score": _scored({"Host": A, "Score": None}, None, {"Score": 9}, {"Host": B, "Score": 1}),
    "repeated-host": _scored({"Host": A, "Score": 3}, *[{"Host": B, "Score": 2}] * 2),
    "negative-scores": _scored({"Host": A, "Score": -9}, {"Host": B, "Score": -5}),
    "fractional-score": _scored({"Host": B, "Score": 9.5}),
    "score-as-string": _scored({"Host": B, "Score": "9"}),
    "nested-keys": [
        _NODES,
        _extended_pod(UNCACHED, filter={"NODES": {"Items": [{"Metadata": {"Name": B}}]}}),
    ],
    "nodes-from-cached": [
        _NODES,
        _extended_pod(CACHED, filter={"Nodes": {"items": [{"metadata": {"name": B}}]}}),
    ],
    "trailing-text": [_NODES, _extended_pod(CACHED, filter=f' {{"nodenames": ["{B}"], "error": null}}\nOK')],
    "null-response": [_NODES, _extended_pod(CACHED, filter="null")],
    "failed-nodes": [
        _NODES,
        _extended_pod(
            CACHED, filter={"failedNodes": {A: "busy", B: "x"}, "failedAndUnresolvableNodes": {B: "old"}}
        ),
    ],
    "ignorable-error": [_NODES, _extended_pod(IGNORABLE, filter={"Error": "unavailable", "NodeNames": [B]})],
    "ignorable-wrong-type": [_NODES, _extended_pod(IGNORABLE, filter={"NodeNames": [B], "FailedNodes": [A]})],
    "preemption-node": [_FULL_NODES, _extended_pod(CACHED, filter={"NodeNames": [A]}, preempt=A)],
}


def _storage_class(**fields) -> Step:
    fields = {"provisioner": _DRIVER, "volumeBindingMode": "WaitForFirstConsumer"} | fields
    return _create(f"{STORAGE}/storageclasses", "$S", **fields)


def _pvc(name: str = "data", **spec) -> Step:
    resources = {"requests": {"storage": "2Gi"}}
    spec = {"storageClassName": "$S", "accessModes": ["ReadWriteOnce"], "resources": resources} | spec
    return _create(_PVCS, name, spec=spec)


def _pv(name: str, **spec) -> Step:
    spec = {"storageClassName": "$S", "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "2Gi"}} | spec
    spec["csi"] = {"driver": _DRIVER, "volumeHandle": name}
    status = ("PATCH", f"/api/v1/persistentvolumes/{name}/status", {"status": {"phase": "Available"}})
    return [*_create("/api/v1/persistentvolumes", name, spec=spec), status]


def _capacity(node: str, **sizes: str) -> Step:
    fields = {"storageClassName": "$S", "nodeTopology": {"matchLabels": {HOSTNAME: node}}} | sizes
    return _create(f"{STORAGE}/namespaces/$S/csistoragecapacities", node, **fields)


def _on_node(node: str) -> dict:
    expression = {"key": HOSTNAME, "operator": "In", "values": [node]}
    return {"required": {"nodeSelectorTerms": [{"matchExpressions": [expression]}]}}


def _volume_limit(count: int) -> dict:
    return {"drivers": [{"name": _DRIVER, "nodeID": A, "allocatable": {"count": count}}]}


def _disk_users(first: dict, second: dict) -> list[Step]:
    first_pod = _pod(1, nodeName=A, volumes=[{"name": "disk", **first}])
    return [_node(A) + first_pod, _pod(2, volumes=[{"name": "disk", **second}])]


_USER = _pod(1, {"cpu": "1"}, volumes=[{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}])
_UNSIZED_USER = _pod(1, volumes=_USER[0][2]["spec"]["volumes"])
_EPHEMERAL_SPEC = _pvc()[0][2]["spec"]
_EPHEMERAL_USER = _pod(
    1, volumes=[{"name": "data", "ephemeral": {"volumeClaimTemplate": {"spec": _EPHEMERAL_SPEC}}}]
)
_TRACKED = (
    _NODES + _storage_class() + _create(f"{STORAGE}/csidrivers", _DRIVER, spec={"storageCapacity": True})
)
_STATIC = _node(A) + _storage_class(provisioner="kubernetes.io/no-provisioner")
_ONLY_A = [{"matchLabelExpressions": [{"key": HOSTNAME, "values": [A]}]}]
_ISCSI = {"targetPortal": "192.0.2.1", "iqn": "iqn.2020-01.com.example:disk", "lun": 0}
_RBD = {"image": "disk", "monitors": ["a", "b"]}
_ATTACHMENT = {"attacher": _DRIVER, "nodeName": A, "source": {"persistentVolumeName": "$S-old"}}
_VOLUMES = {
    "capacity-appears": [
        _TRACKED + _pvc() + _capacity(A, capacity="1Gi"),
        _USER,
        _capacity(B, capacity="2048Mi"),
    ],
    "maximum-volume-size": [
        _TRACKED
        + _pvc()
        + _capacity(A, capacity="9Gi", maximumVolumeSize="1Gi")
        + _capacity(B, capacity="2Gi"),
        _USER,
    ],
    "capacity-score": [
        _TRACKED + _pvc() + _capacity(A, capacity="3Gi") + _capacity(B, capacity="40Gi"),
        _UNSIZED_USER,
    ],
    "pv-size-score": [
        _NODES
        + _storage_class(provisioner="kubernetes.io/no-provisioner")
        + _pvc()
        + _pv("$S-1", nodeAffinity=_on_node(A))
        + _pv("$S-2", nodeAffinity=_on_node(B), capacity={"storage": "40Gi"}),
        _UNSIZED_USER,
    ],
    "class-appears": [_node(A) + _pvc(), _USER, _storage_class()],
    "allowed-topologies": [_node(B) + _storage_class(allowedTopologies=_ONLY_A) + _pvc(), _USER, _node(A)],
    "volume-mode": [_STATIC + _pvc(volumeMode="Block") + _pv("$S-1"), _USER, _pv("$S-2", volumeMode="Block")],
    "attributes-class": [_STATIC + _pvc() + _pv("$S-1", volumeAttributesClassName="fast"), _USER],
    "lost-pvc": [
        [
            *_STATIC,
            *_pvc(volumeName="gone"),
            ("PATCH", f"{_PVCS}/data/status", {"status": {"phase": "Lost"}}),
        ],
        _USER,
    ],
    "ephemeral-volume": [_STATIC, _EPHEMERAL_USER, _pvc("pod-01-data")],
    "attachment-counts": [
        _node(A)
        + _storage_class()
        + _pvc()
        + _pv("$S-old", storageClassName="old")
        + _create(f"{STORAGE}/csinodes", A, spec=_volume_limit(1))
        + _create(f"{STORAGE}/volumeattachments", "$S", spec=_ATTACHMENT),
        _USER,
        [("DELETE", f"{STORAGE}/volumeattachments/$S", None)],
    ],
    "iscsi-writer": _disk_users({"iscsi": _ISCSI}, {"iscsi": _ISCSI | {"readOnly": True, "lun": 1}}),
    "iscsi-readers": _disk_users(*[{"iscsi": _ISCSI | {"readOnly": True}}] * 2),
    "rbd-monitors": _disk_users({"rbd": _RBD}, {"rbd": _RBD | {"monitors": ["b", "c"]}}),
    "rbd-pools": _disk_users({"rbd": _RBD}, {"rbd": _RBD | {"pool": "other"}}),
}


def _devices(node: str, *models: str, **fields) -> Step:
    devices = [
        {"name": f"gpu-{index}", "attributes": {"model": {"string": model}}, **fields}
        for index, model in enumerate(models)
    ]
    pool = {"name": node, "generation": 1, "resourceSliceCount": 1}
    spec = {"driver": _DRIVER, "nodeName": node, "pool": pool, "devices": devices}
    return _create(f"{DEVICES}/resourceslices", node, spec=spec)


def _request(model: str = "", **fields) -> dict:
    selector = {"cel": {"expression": f"device.attributes['{_DRIVER}'].model == '{model}'"}}
    return {"deviceClassName": "gpu", "selectors": [selector] if model else [], **fields}


def _device_users(set_up: Step, *requests: dict, **devices) -> list[Step]:
    """Returns steps with a pod for each request. The ResourceClaims come first, to avoid a race."""
    steps = [list(set_up)]
    for number, request in enumerate(requests, 1):
        name, spec = f"claim-{number}", {"devices": {"requests": [{"name": "gpu", **request}], **devices}}
        steps[0] += _create(f"{DEVICES}/namespaces/$S/resourceclaims", name, spec=spec)
        steps.append(_pod(number, resourceClaims=[{"name": "gpu", "resourceClaimName": name}]))
    return steps


_PAIR = {"exactly": _request(count=2)}
_SHARE = {"exactly": _request(capacity={"requests": {"memory": "600Mi"}})}
_ALTERNATIVES = {"firstAvailable": [_request(model, name=model) for model in ("x", "y")]}
_GPU = "example.com/$S"
_DEVICES = {
    "device-selector": _device_users(
        _NODES + _devices(A, "x") + _devices(B, "y"), {"exactly": _request("y")}
    ),
    "matching-attribute": _device_users(
        _NODES + _devices(A, "x", "y") + _devices(B, "x", "y", "y"),
        _PAIR,
        constraints=[{"matchAttribute": f"{_DRIVER}/model"}],
    ),
    "first-available": _device_users(_node(A) + _devices(A, "y"), _ALTERNATIVES, _ALTERNATIVES),
    "shared-capacity": _device_users(
        _node(A) + _devices(A, "x", allowMultipleAllocations=True, capacity={"memory": {"value": "1Gi"}}),
        _SHARE,
        _SHARE,
    ),
    "distinct-attribute": _device_users(
        _NODES + _devices(A, "x", "x") + _devices(B, "x", "x", "y"),
        _PAIR,
        constraints=[{"distinctAttribute": f"{_DRIVER}/model"}],
    ),
    "preferred-alternative": _device_users(_NODES + _devices(A, "y") + _devices(B, "x"), _ALTERNATIVES),
    "extended-resource": [
        _NODES
        + _devices(B, "x")
        + _create(f"{DEVICES}/deviceclasses", "$S", spec={"extendedResourceName": _GPU}),
        _pod(1, {_GPU: "1"}),
    ],
}


def _relabel(number: int, **labels: str | None) -> Step:
    return [("PATCH", f"{_PODS}/pod-{number:02}", {"metadata": {"labels": labels}})]


def _revision(name: str) -> dict:
    return {"labels": {"app": "web", "revision": name}}


_TERM = {
    "labelSelector": {"matchLabels": {"app": "web"}},
    "topologyKey": HOSTNAME,
    "matchLabelKeys": ["revision"],
}
_ONE_PER_REVISION = {"podAntiAffinity": {REQUIRED: [_TERM]}}
_REPLICA_SETS = "/apis/apps/v1/namespaces/$S/replicasets"
_TEMPLATE = {"metadata": _revision("1"), "spec": _pod(1)[0][2]["spec"]}
_REPLICA_SET = {"selector": _TERM["labelSelector"], "template": _TEMPLATE}
_OWNER = {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web", "uid": "web", "controller": True}
_OWNED = _revision("1") | {"ownerReferences": [_OWNER]}
_TWO_CONTAINERS = [
    {"name": name, "image": "none", "resources": {"requests": {"cpu": cpu}}}
    for name, cpu in (("main", "1"), ("helper", "3"))
]
_SWAPPED_REQUESTS = [
    {"name": name, "allocatedResources": {"cpu": cpu}, "resources": {"requests": {"cpu": cpu}}}
    for name, cpu in (("main", "3"), ("helper", "1"))
]
_PODS_AND_NODES = {
    "resize-between-containers": [
        [
            *_node(A, cpu="5"),
            *_pod(1, nodeName=A, containers=_TWO_CONTAINERS),
            ("PATCH", f"{_PODS}/pod-01/status", {"status": {"containerStatuses": _SWAPPED_REQUESTS}}),
        ],
        _pod(2, {"cpu": "1"}),
    ],
    # LeastAllocated slightly prefers A, but the pod evens out the usage of B.
    "balanced-allocation": [
        _node(A, cpu="10", memory="10Gi")
        + _node(B, cpu="10", memory="10Gi")
        + _pod(1, {"cpu": "4", "memory": "1Gi"}, nodeName=A)
        + _pod(2, {"cpu": "1", "memory": "5Gi"}, nodeName=B),
        _pod(3, {"cpu": "4", "memory": "1Mi"}),
    ],
    "nominated-while-gated": [
        _node(A) + _pod(1, {"cpu": "2"}, priorityClassName="high", schedulingGates=[{"name": "a.io/gate"}]),
        [("PATCH", f"{_PODS}/pod-01/status", {"status": {"nominatedNodeName": A}})],
        _pod(2, {"cpu": "1"}),
    ],
    "relabeled-anti-affinity": [
        _node(A) + _pod(1, metadata=_revision("1"), nodeName=A, affinity=_ONE_PER_REVISION),
        _relabel(1, revision="2"),
        _pod(2, metadata=_revision("1")),
    ],
    "spread-by-controller": [
        _node(A, cpu="64", memory="64Gi") + _node(B) + _create(_REPLICA_SETS, "web", spec=_REPLICA_SET),
        _pod(1, {"cpu": "1"}, _OWNED),
        _pod(2, {"cpu": "1"}, _OWNED),
    ],
    "largest-request": [_node(A) + _pod(1, {"memory": "1Gi"}, nodeName=A), _pod(2, {"memory": "8Ei"})],
    "largest-node": [_node(A, memory="8Ei"), _pod(1, {"memory": "1Pi"})],
    "equal-quantities": [_node(A, cpu="1", memory="1Gi"), _pod(1, {"cpu": "1000m", "memory": "1073741824"})],
    "huge-pages": [
        _node(A, **{"hugepages-2Mi": "4Mi"}),
        _pod(1, {"cpu": "1", "hugepages-2Mi": "4Mi"}),
        _pod(2, {"cpu": "1", "hugepages-2Mi": "2Mi"}),
    ],
    "nominated-by-user": [
        _NODES + _pod(1, {"cpu": "1"}, schedulingGates=[{"name": "example.com/gate"}]),
        [("PATCH", f"{_PODS}/pod-01/status", {"status": {"nominatedNodeName": B}})],
        [("PATCH", "$GATED", {"spec": {"schedulingGates": None}})],
    ],
}

_NAMESPACE = _create("/api/v1/namespaces", "$S")
CASES = Batch(
    kinds=("set_up", "second", "third"),
    restart_at=-1,
    sequences={
        name: [_NAMESPACE + steps[0], *steps[1:], []][:3]
        for name, steps in (_EXTENDERS | _VOLUMES | _DEVICES | _PODS_AND_NODES).items()
    },
    with_extenders=True,
)
