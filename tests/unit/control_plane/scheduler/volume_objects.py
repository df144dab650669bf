"""Builds PVCs and PersistentVolumes."""

from typing import Any

type Object = dict[str, Any]
ZONE = "topology.kubernetes.io/zone"
CLASS: Object = {
    "metadata": {"name": "sc"},
    "provisioner": "d.io",
    "volumeBindingMode": "WaitForFirstConsumer",
}


def claim(name: str, size: str, volume: str = "") -> Object:
    annotations = {"pv.kubernetes.io/bind-completed": "yes"} if volume else {}
    spec: Object = {"storageClassName": "sc", "resources": {"requests": {"storage": size}}}
    return {
        "metadata": {"name": name, "namespace": "ns", "uid": name, "annotations": annotations},
        "spec": {**spec, "accessModes": ["ReadWriteOnce"], "volumeName": volume},
    }


def volume(name: str, size: str, zone: str = "", **labels: str) -> Object:
    spec: Object = {"storageClassName": "sc", "capacity": {"storage": size}, "accessModes": ["ReadWriteOnce"]}
    if zone:
        terms = [{"matchExpressions": [{"key": ZONE, "operator": "In", "values": [zone]}]}]
        spec["nodeAffinity"] = {"required": {"nodeSelectorTerms": terms}}
    return {"metadata": {"name": name, "labels": labels}, "spec": spec, "status": {"phase": "Available"}}
