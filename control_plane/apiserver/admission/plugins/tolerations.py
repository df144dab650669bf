"""Admission plugins that add tolerations to pods.

Source: kubernetes/plugin/pkg/admission/{defaulttolerationseconds,extendedresourcetoleration}.
"""

from control_plane.api import validation_names
from control_plane.api.meta import Object
from control_plane.apiserver.admission import plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes
from control_plane.apiserver.authorization import node_graph

NOT_READY = "node.kubernetes.io/not-ready"
UNREACHABLE = "node.kubernetes.io/unreachable"


class DefaultTolerationSeconds(plugin.Plugin):
    """Makes pods tolerate not-ready and unreachable nodes for a limited time."""

    name = "DefaultTolerationSeconds"
    mutates = {plugin.PODS: plugin.WRITE}

    def __init__(self, not_ready_seconds: int = 300, unreachable_seconds: int = 300) -> None:
        self._toleration_seconds = ((NOT_READY, not_ready_seconds), (UNREACHABLE, unreachable_seconds))

    async def mutate(self, attributes: AdmissionAttributes) -> None:
        assert attributes.object is not None
        spec = attributes.object["spec"]
        tolerations = spec.get("tolerations") or []
        added_tolerations = [
            {"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds}
            for key, seconds in self._toleration_seconds
            if not any(_tolerates_no_execute_taint(toleration, key) for toleration in tolerations)
        ]
        if added_tolerations:
            spec["tolerations"] = [*tolerations, *added_tolerations]


def _tolerates_no_execute_taint(toleration: Object, key: str) -> bool:
    return (toleration.get("key") or key) == key and (toleration.get("effect") or "NoExecute") == "NoExecute"


class ExtendedResourceToleration(plugin.Plugin):
    """Adds a toleration for each extended resource that a pod requests."""

    name = "ExtendedResourceToleration"
    mutates = {plugin.PODS: plugin.WRITE}

    async def mutate(self, attributes: AdmissionAttributes) -> None:
        assert attributes.object is not None
        spec = attributes.object["spec"]
        resources = {
            name
            for container in node_graph.containers_of(spec)
            for name in (container.get("resources") or {}).get("requests") or {}
            if validation_names.is_extended_resource(name)
        }
        tolerations = spec.get("tolerations") or []
        for name in sorted(resources):
            toleration = {"key": name, "operator": "Exists", "effect": "NoSchedule"}
            is_present = any(
                all((existing_toleration.get(k) or None) == v for k, v in toleration.items())
                for existing_toleration in tolerations
            )
            if not is_present:
                tolerations = [*tolerations, toleration]
        if tolerations:
            spec["tolerations"] = tolerations
