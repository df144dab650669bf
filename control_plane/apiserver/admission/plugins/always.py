"""The AlwaysAdmit and AlwaysDeny admission plugins.

Source: kubernetes/plugin/pkg/admission/{admit,deny}.
"""

from control_plane.apiserver.admission import plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes, Operation


class AlwaysAdmit(plugin.Plugin):
    """Admits every request."""

    name = "AlwaysAdmit"


class AlwaysDeny(plugin.Plugin):
    """Rejects every request."""

    name = "AlwaysDeny"

    def is_validating(self, target: plugin.Target, operation: Operation) -> bool:
        return True

    async def validate(self, attributes: AdmissionAttributes) -> None:
        raise plugin.forbidden_error(attributes, "admission control is denying all modifications")
