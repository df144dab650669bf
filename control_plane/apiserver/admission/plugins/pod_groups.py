"""Admission plugin for PodGroups.

Source: kubernetes/plugin/pkg/admission/scheduling/podgroupprotection.
"""

from control_plane.apiserver.admission import plugin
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
