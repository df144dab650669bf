"""The LimitPodHardAntiAffinityTopology admission plugin, which is disabled by default.

Source: kubernetes/plugin/pkg/admission/antiaffinity.
"""

from control_plane.apiserver.admission import plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes


class LimitPodHardAntiAffinityTopology(plugin.Plugin):
    """Rejects required pod anti-affinity with a topology key other than the hostname."""

    name = "LimitPodHardAntiAffinityTopology"
    validates = {plugin.PODS: plugin.WRITE}

    async def validate(self, attributes: AdmissionAttributes) -> None:
        assert attributes.object is not None
        affinity = (attributes.object["spec"].get("affinity") or {}).get("podAntiAffinity") or {}
        for term in affinity.get("requiredDuringSchedulingIgnoredDuringExecution") or ():
            key = term.get("topologyKey")
            if key != "kubernetes.io/hostname":
                raise plugin.forbidden_error(
                    attributes,
                    "affinity.PodAntiAffinity.RequiredDuringScheduling has TopologyKey "
                    f"{key} but only key kubernetes.io/hostname is allowed",
                )
