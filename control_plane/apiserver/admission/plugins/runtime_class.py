"""The RuntimeClass admission plugin.

Source: kubernetes/plugin/pkg/admission/runtimeclass.
"""

from control_plane.api import quantity
from control_plane.api.meta import Object
from control_plane.apiserver.admission import objects, plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes
from control_plane.apiserver.admission.plugins import pod_toleration_restriction


class RuntimeClass(plugin.Plugin):
    """Applies the overhead and scheduling constraints of a RuntimeClass to new pods."""

    name = "RuntimeClass"
    mutates = {plugin.PODS: plugin.CREATE}
    validates = {plugin.PODS: plugin.CREATE}

    def __init__(self, cache: objects.Objects) -> None:
        self._object_cache = cache

    async def _get_runtime_class(self, attributes: AdmissionAttributes, spec: Object) -> Object | None:
        name = spec.get("runtimeClassName")
        if not name:
            return None
        runtime_class = await self._object_cache.get("runtimeclasses", "", name)
        if runtime_class is None:
            raise plugin.forbidden_error(attributes, f'pod rejected: RuntimeClass "{name}" not found')
        return runtime_class

    async def mutate(self, attributes: AdmissionAttributes) -> None:
        assert attributes.object is not None
        spec = attributes.object["spec"]
        runtime_class = await self._get_runtime_class(attributes, spec)
        if runtime_class is None:
            return
        overhead = (runtime_class.get("overhead") or {}).get("podFixed")
        if overhead:
            if spec.get("overhead") and not _are_quantities_equal(spec["overhead"], overhead):
                raise plugin.forbidden_error(
                    attributes, "pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead"
                )
            spec["overhead"] = dict(overhead)
        self._apply_scheduling(attributes, spec, runtime_class.get("scheduling") or {})

    def _apply_scheduling(self, attributes: AdmissionAttributes, spec: Object, scheduling: Object) -> None:
        selector = scheduling.get("nodeSelector") or {}
        pod_selector = spec.get("nodeSelector") or {}
        for key, value in selector.items():
            if key in pod_selector and pod_selector[key] != value:
                raise plugin.forbidden_error(
                    attributes,
                    f"conflict: runtimeClass.scheduling.nodeSelector[{key}] = {value}; "
                    f"pod.spec.nodeSelector[{key}] = {pod_selector[key]}",
                )
        if selector:
            spec["nodeSelector"] = {**pod_selector, **selector}
        if added_tolerations := [dict(toleration) for toleration in scheduling.get("tolerations") or ()]:
            spec["tolerations"] = pod_toleration_restriction.merge_tolerations(
                spec.get("tolerations") or [], added_tolerations
            )

    async def validate(self, attributes: AdmissionAttributes) -> None:
        assert attributes.object is not None
        spec = attributes.object["spec"]
        overhead = spec.get("overhead") or {}
        if not overhead and not spec.get("runtimeClassName"):
            return
        runtime_class = await self._get_runtime_class(attributes, spec)
        class_overhead = ((runtime_class or {}).get("overhead") or {}).get("podFixed") or {}
        if overhead and not class_overhead:
            raise plugin.forbidden_error(
                attributes,
                "pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead",
            )
        if class_overhead and not _are_quantities_equal(overhead, class_overhead):
            raise plugin.forbidden_error(
                attributes, "pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead"
            )


def _are_quantities_equal(left: dict[str, str], right: dict[str, str]) -> bool:
    return {k: quantity.parse(v) for k, v in left.items()} == {k: quantity.parse(v) for k, v in right.items()}
