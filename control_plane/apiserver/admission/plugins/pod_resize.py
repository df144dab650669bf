"""Admission plugins that reject in-place pod resizes which the node cannot perform.

Source: kubernetes/plugin/pkg/admission/{podresize,nodedeclaredfeatures},
k8s.io/component-helpers/nodedeclaredfeatures/features/inplacepodresize.
"""

from typing import Final

from control_plane.api import equal_quantities, errors, meta, quantity
from control_plane.api.meta import Object
from control_plane.apiserver.admission import objects, plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes
from control_plane.apiserver.admission.quota import usage

_RESIZE: Final = plugin.Target("", "pods", "resize")
POD_LEVEL_RESIZE_FEATURE: Final = "InPlacePodLevelResourcesVerticalScaling"
INIT_CONTAINER_RESIZE_FEATURE: Final = "InPlacePodVerticalScalingInitContainers"


def _node_name_if_spec_changed(attributes: AdmissionAttributes) -> str:
    """Returns the pod's node, or an empty string if the pod is unbound or its spec is unchanged."""
    new, old = attributes.object or {}, attributes.old_object or {}
    if (new.get("spec") or {}) == (old.get("spec") or {}):
        return ""
    return str((new.get("spec") or {}).get("nodeName") or "")


def _get_node(cache: objects.Objects, attributes: AdmissionAttributes, name: str) -> Object:
    node = cache.peek("minions", "", name)
    if node is None:
        raise plugin.forbidden_error(attributes, f'node "{name}" not found')
    return node


def _infeasible_resize_error(attributes: AdmissionAttributes, cause: str, detail: str) -> errors.StatusError:
    """Returns a 403 error with a cause, from which autoscalers learn that the resize is infeasible."""
    error = plugin.forbidden_error(attributes, detail)
    error.details["causes"] = [{"reason": cause}]
    return error


class PodResizeValidator(plugin.Plugin):
    """Rejects a resize that the pod's node cannot accommodate."""

    name = "PodResizeValidator"
    validates = {_RESIZE: plugin.UPDATE}

    def __init__(self, cache: objects.Objects) -> None:
        self._object_cache = cache

    async def validate(self, attributes: AdmissionAttributes) -> None:
        name = _node_name_if_spec_changed(attributes)
        if not name:
            return
        node = _get_node(self._object_cache, attributes, name)
        system = meta.labels_of(node).get("kubernetes.io/os", "linux")
        if system != "linux":
            detail = f'pod resize is only supported on linux nodes, node "{name}" is "{system}"'
            raise _infeasible_resize_error(attributes, "UnsupportedPlatform", detail)
        assert attributes.object is not None
        spec = attributes.object["spec"]
        requests = usage.pod_resources(spec, "requests", spec.get("overhead") or {})
        allocatable = (node.get("status") or {}).get("allocatable") or {}
        problems = []
        for resource, amount in (("cpu", quantity.milli_value), ("memory", quantity.value)):
            requested_amount, available_amount = (
                amount(requests.get(resource, "0")),
                amount(allocatable.get(resource, "0")),
            )
            if requested_amount > available_amount:
                problems.append(f"{resource}, requested: {requested_amount}, allocatable: {available_amount}")
        if problems:
            detail = f"node didn't have enough allocatable resources: {'; '.join(problems)}"
            raise _infeasible_resize_error(attributes, "NodeCapacity", detail)


class NodeDeclaredFeatureValidator(plugin.Plugin):
    """Rejects pod updates that need a feature missing from the node's ``status.declaredFeatures``."""

    name = "NodeDeclaredFeatureValidator"
    validates = {plugin.PODS: plugin.UPDATE, _RESIZE: plugin.UPDATE}

    def __init__(self, cache: objects.Objects) -> None:
        self._object_cache = cache

    async def validate(self, attributes: AdmissionAttributes) -> None:
        name = _node_name_if_spec_changed(attributes)
        if not name:
            return
        old, new = attributes.old_object or {}, attributes.object or {}
        if not required_node_features(old, new):
            return
        features = required_node_features(equal_quantities.with_units_of(old, new, attributes.kind), new)
        declared_features = (_get_node(self._object_cache, attributes, name).get("status") or {}).get(
            "declaredFeatures"
        ) or ()
        missing_features = [feature for feature in features if feature not in declared_features]
        if missing_features:
            raise plugin.forbidden_error(
                attributes,
                f"pod update requires features {', '.join(missing_features)} "
                f'which are not available on node "{name}"',
            )


def required_node_features(old: Object, new: Object) -> list[str]:
    """Returns the node features that a pod update requires, in upstream's order."""
    old_spec, new_spec = old.get("spec") or {}, new.get("spec") or {}
    features = []
    if (old_spec.get("resources") or None) != (new_spec.get("resources") or None):
        features.append(POD_LEVEL_RESIZE_FEATURE)
    pairs = zip(old_spec.get("initContainers") or (), new_spec.get("initContainers") or (), strict=False)
    if any(
        old_container.get("restartPolicy") != "Always"
        and old_container.get("resources") != right.get("resources")
        for old_container, right in pairs
    ):
        features.append(INIT_CONTAINER_RESIZE_FEATURE)
    return features
