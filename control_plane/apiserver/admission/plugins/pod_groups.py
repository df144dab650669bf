"""Admission plugins for PodGroups.

Source: kubernetes/plugin/pkg/admission/podgroup, plugin/pkg/admission/scheduling/podgroupprotection.
"""

from control_plane.api import meta
from control_plane.apiserver.admission import objects, plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes

FINALIZER = "scheduling.k8s.io/podgroup-protection"
POD_GROUPS = plugin.Target("scheduling.k8s.io", "podgroups")


class PodGroupProtection(plugin.Plugin):
    """Adds a finalizer that keeps a PodGroup while it has pods."""

    name = "PodGroupProtection"
    mutates = {POD_GROUPS: plugin.CREATE}

    async def mutate(self, attributes: AdmissionAttributes) -> None:
        assert attributes.object is not None
        metadata = attributes.object["metadata"]
        finalizers = metadata.get("finalizers") or []
        if FINALIZER not in finalizers:
            metadata["finalizers"] = [*finalizers, FINALIZER]


class PodGroupWorkloadExists(plugin.Plugin):
    """Rejects a PodGroup that references a missing Workload or template."""

    name = "PodGroupWorkloadExists"
    validates = {POD_GROUPS: plugin.CREATE}

    def __init__(self, cache: objects.Objects) -> None:
        self._object_cache = cache

    async def validate(self, attributes: AdmissionAttributes) -> None:
        assert attributes.object is not None
        reference = attributes.object["spec"].get("workloadRef")
        if reference is None:
            return
        name, template = reference["workloadName"], reference["templateName"]
        workload = await self._object_cache.get("workloads", attributes.namespace, name)
        if workload is None:
            raise plugin.forbidden_error(attributes, f'PodGroup rejected: Workload "{name}" not found')
        if meta.is_deleting(workload):
            raise plugin.forbidden_error(attributes, f'PodGroup rejected: Workload "{name}" is being deleted')
        if template not in {item["name"] for item in workload["spec"].get("podGroupTemplates") or ()}:
            text = f'PodGroup rejected: PodGroupTemplate "{template}" not found in Workload "{name}"'
            raise plugin.forbidden_error(attributes, text)
