"""The AlwaysPullImages admission plugin, which is disabled by default.

Source: kubernetes/plugin/pkg/admission/alwayspullimages.
"""

from collections.abc import Iterator

from control_plane.api import errors
from control_plane.api.meta import Object
from control_plane.apiserver.admission import plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes
from control_plane.apiserver.authorization import node_graph


class AlwaysPullImages(plugin.Plugin):
    """Forces ``imagePullPolicy: Always``, so that a cached image cannot be used without credentials."""

    name = "AlwaysPullImages"
    mutates = {plugin.PODS: plugin.WRITE, plugin.Target("", "pods", "ephemeralcontainers"): plugin.UPDATE}
    validates = mutates

    async def mutate(self, attributes: AdmissionAttributes) -> None:
        if _is_update_without_new_image(attributes):
            return
        for _, parent, field in _pull_policy_fields(attributes):
            parent[field] = "Always"

    async def validate(self, attributes: AdmissionAttributes) -> None:
        if _is_update_without_new_image(attributes):
            return
        problems = [
            errors.field_not_supported(f"{path}.{field}", parent.get(field) or "", ("Always",))
            for path, parent, field in _pull_policy_fields(attributes)
            if parent.get(field) != "Always"
        ]
        if problems:
            raise plugin.forbidden_error(attributes, plugin.format_aggregate(map(str, problems)))


def _pull_policy_fields(attributes: AdmissionAttributes) -> Iterator[tuple[str, Object, str]]:
    """Yields the path, the object and the field of each pull policy that the request can set."""
    spec = (attributes.object or {}).get("spec") or {}
    if attributes.subresource:
        # Only the added ephemeral containers. The rest of the pod may be older than this plugin.
        old_spec = (attributes.old_object or {}).get("spec") or {}
        existing_names = {container.get("name") for container in old_spec.get("ephemeralContainers") or ()}
        for index, container in enumerate(spec.get("ephemeralContainers") or ()):
            if container.get("name") not in existing_names:
                yield f"spec.ephemeralContainers[{index}]", container, "imagePullPolicy"
        return
    for field in ("initContainers", "containers", "ephemeralContainers"):
        for index, container in enumerate(spec.get(field) or ()):
            yield f"spec.{field}[{index}]", container, "imagePullPolicy"
    for index, volume in enumerate(spec.get("volumes") or ()):
        if volume.get("image"):
            yield f"spec.volumes[{index}].image", volume["image"], "pullPolicy"


def _is_update_without_new_image(attributes: AdmissionAttributes) -> bool:
    """Whether this is an update without a new image, which keeps the existing pull policies."""
    if attributes.operation != "UPDATE":
        return False
    old, new = (
        {container.get("image") for container in node_graph.containers_of((obj or {}).get("spec") or {})}
        for obj in (attributes.old_object, attributes.object)
    )
    return new <= old
