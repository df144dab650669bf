"""The AlwaysPullImages admission plugin, which is disabled by default.

Source: kubernetes/plugin/pkg/admission/alwayspullimages.
"""

from __future__ import annotations

from control_plane.api import errors
from control_plane.apiserver.admission import plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes
from control_plane.apiserver.authorization import node_graph


class AlwaysPullImages(plugin.Plugin):
    """Forces ``imagePullPolicy: Always``, so that a cached image cannot be used without credentials."""

    name = "AlwaysPullImages"
    mutates = {plugin.PODS: plugin.WRITE, plugin.Target("", "pods", "ephemeralcontainers"): plugin.UPDATE}
    validates = mutates

    async def mutate(self, attributes: AdmissionAttributes) -> None:
        assert attributes.object is not None
        if _is_update_without_new_image(attributes):
            return
        for container in node_graph.containers_of(attributes.object["spec"]):
            container["imagePullPolicy"] = "Always"
        for volume in attributes.object["spec"].get("volumes") or ():
            if volume.get("image"):
                volume["image"]["pullPolicy"] = "Always"

    async def validate(self, attributes: AdmissionAttributes) -> None:
        assert attributes.object is not None
        if _is_update_without_new_image(attributes):
            return
        spec = attributes.object["spec"]
        problems = [
            errors.field_not_supported(
                f"spec.{field}[{index}].imagePullPolicy", container.get("imagePullPolicy") or "", ("Always",)
            )
            for field in ("initContainers", "containers", "ephemeralContainers")
            for index, container in enumerate(spec.get(field) or ())
            if container.get("imagePullPolicy") != "Always"
        ]
        problems += [
            errors.field_not_supported(
                f"spec.volumes[{index}].image.pullPolicy",
                volume["image"].get("pullPolicy") or "",
                ("Always",),
            )
            for index, volume in enumerate(spec.get("volumes") or ())
            if volume.get("image") and volume["image"].get("pullPolicy") != "Always"
        ]
        if problems:
            raise plugin.forbidden(attributes, plugin.joined(map(str, problems)))


def _is_update_without_new_image(attributes: AdmissionAttributes) -> bool:
    """Whether this is an update without a new image, which keeps the existing pull policies."""
    if attributes.operation != "UPDATE":
        return False
    old, new = (
        {container.get("image") for container in node_graph.containers_of((obj or {}).get("spec") or {})}
        for obj in (attributes.old_object, attributes.object)
    )
    return new <= old
