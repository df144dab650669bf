"""Admission plugins that taint new nodes and copy topology labels to pods.

Source: kubernetes/plugin/pkg/admission/{nodetaint,podtopologylabels}.
"""

from control_plane.apiserver.admission import objects, plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes

NOT_READY_TAINT = {"key": "node.kubernetes.io/not-ready", "effect": "NoSchedule"}
TOPOLOGY_LABELS = ("topology.kubernetes.io/zone", "topology.kubernetes.io/region")


class TaintNodesByCondition(plugin.Plugin):
    """Taints new nodes as not ready, so that nothing is scheduled before they report readiness."""

    name = "TaintNodesByCondition"
    mutates = {plugin.Target("", "nodes"): plugin.CREATE}

    async def mutate(self, attributes: AdmissionAttributes) -> None:
        assert attributes.object is not None
        spec = attributes.object.setdefault("spec", {})
        taints = spec.get("taints") or []
        if not any(all(taint.get(k) == v for k, v in NOT_READY_TAINT.items()) for taint in taints):
            spec["taints"] = [*taints, dict(NOT_READY_TAINT)]


class PodTopologyLabels(plugin.Plugin):
    """Copies the node's zone and region labels to a pod when it is bound or created with a node."""

    name = "PodTopologyLabels"
    mutates = {plugin.Target("", "pods", "binding"): plugin.CREATE, plugin.PODS: plugin.CREATE}

    def __init__(self, cache: objects.Objects) -> None:
        self._object_cache = cache

    async def mutate(self, attributes: AdmissionAttributes) -> None:
        assert attributes.object is not None
        if attributes.subresource:
            target = attributes.object.get("target") or {}
            name = target.get("name") if target.get("kind") == "Node" else ""
        else:
            name = (attributes.object.get("spec") or {}).get("nodeName")
        if not name:
            return
        node = self._object_cache.peek("minions", "", name)
        labels = ((node or {}).get("metadata") or {}).get("labels") or {}
        topology = {key: labels[key] for key in TOPOLOGY_LABELS if key in labels}
        if topology:
            metadata = attributes.object.setdefault("metadata", {})
            metadata["labels"] = {**(metadata.get("labels") or {}), **topology}
