"""The outlines of flannel's and Calico's manifests, and a workload, for clusters with simulated nodes."""

from typing import Any

from control_plane.api.meta import Object
from kubeforge.migrations import network_plugin_calico as calico

CONTAINERS = [{"name": "main", "image": "example.org/main:1"}]


def _workload(kind: str, name: str, namespace: str, labels: Object, pod: Object, **spec: Any) -> Object:
    template = {"metadata": {"labels": labels}, "spec": {"terminationGracePeriodSeconds": 0, **pod}}
    return {
        "apiVersion": "apps/v1",
        "kind": kind,
        "metadata": {"name": name, "namespace": namespace},
        "spec": {"selector": {"matchLabels": labels}, "template": template, **spec},
    }


def _agent(plugin: str, name: str, namespace: str, **pod: Any) -> Object:
    containers = [{"name": name, "image": f"example.org/{plugin}:1"}]
    pod |= {"hostNetwork": True, "tolerations": [{"operator": "Exists"}], "containers": containers}
    return _workload("DaemonSet", name, namespace, {"plugin": plugin}, pod)


def _crd(kind: str, plural: str) -> Object:
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"{plural}.{calico.GROUP}"},
        "spec": {
            "group": calico.GROUP,
            "scope": "Cluster",
            "names": {"kind": kind, "plural": plural},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
        },
    }


def custom(kind: str, name: str, **spec: Any) -> Object:
    return {"apiVersion": f"{calico.GROUP}/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}


WEB = _workload("Deployment", "web", "default", {"app": "web"}, {"containers": CONTAINERS}, replicas=2)
MANIFESTS = {
    "flannel": [
        {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "kube-flannel"}},
        {
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": "kube-flannel-cfg", "namespace": "kube-flannel"},
            "data": {"net-conf.json": "{}"},
        },
        _agent("flannel", "kube-flannel-ds", "kube-flannel"),
    ],
    "calico": [
        *(
            _crd(resource.kind, resource.resource)
            for resource in (
                calico.AFFINITIES,
                calico.BLOCKS,
                calico.POOLS,
                calico.RESERVATIONS,
                calico.FELIX,
            )
        ),
        _crd("GlobalNetworkPolicy", "globalnetworkpolicies"),
        _agent("calico", "calico-node", "kube-system", nodeSelector={"kubernetes.io/os": "linux"}),
    ],
}
