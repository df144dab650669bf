"""Validation of in-place resizes, which can change CPU and memory within the pod's QoS class.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (ValidatePodResize).
"""

from control_plane.api import errors
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, pods
from control_plane.apiserver.registry.validation.common import FieldErrors

_RESIZABLE_RESOURCES = ("cpu", "memory")


def validate_pod_resize(new: Object, old: Object, new_class: str, old_class: str) -> list[FieldError]:
    """Validates a resize, given the QoS classes after and before it."""
    spec, old_spec = new.get("spec") or {}, old.get("spec") or {}
    container_errors = _validate_same_containers(spec, old_spec)
    if container_errors:
        return container_errors
    if pods.MIRROR in ((old.get("metadata") or {}).get("annotations") or {}):
        return [errors.field_forbidden(common.WHOLE_OBJECT, "static pods cannot be resized")]
    if (old_spec.get("os") or {}).get("name") == "windows":
        return [errors.field_forbidden(common.WHOLE_OBJECT, "windows pods cannot be resized")]
    field_errors = common.newly_introduced_errors(_validate_metadata_and_spec, new, old)
    if new_class != old_class:
        text = "Pod QOS Class may not change as a result of resizing"
        field_errors.append(errors.field_invalid("spec", old_class, text))
    if not _is_resize_supported_by_node(old):
        field_errors.append(errors.field_forbidden("spec", "Pod running on node without support for resize"))
    for field in ("initContainers", "containers"):
        for index, old_container in enumerate(old_spec.get(field) or ()):
            _validate_no_resources_removed(
                spec[field][index], old_container, f"spec.{field}[{index}].resources", field_errors
            )
    _validate_no_resources_removed(spec, old_spec, "spec.resources", field_errors)
    for field in ("containers", "initContainers"):
        for index, old_container in enumerate(old_spec.get(field) or ()):
            init = f"spec.{field}[{index}]" if field == "initContainers" else ""
            _validate_only_resizable_changed(spec[field][index], old_container, init, field_errors)
    if not field_errors and _non_resizable_resources(spec.get("resources")) != _non_resizable_resources(
        old_spec.get("resources")
    ):
        field_errors.append(errors.field_forbidden("spec", "only cpu and memory resources are mutable"))
    return field_errors


def _validate_metadata_and_spec(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    pods.validate_metadata_and_spec(obj, field_errors)
    return field_errors


def _validate_same_containers(spec: Object, old_spec: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    for field in ("containers", "initContainers"):
        old_names = [item.get("name") for item in old_spec.get(field) or ()]
        new_names = [item.get("name") for item in spec.get(field) or ()]
        if len(old_names) != len(new_names):
            text = f"{field} may not be added or removed on resize"
            field_errors.append(errors.field_forbidden(f"spec.{field}", text))
            continue
        for index, name in enumerate(new_names):
            if name != old_names[index]:
                text = f"{field} may not be renamed or reordered on resize"
                field_errors.append(errors.field_forbidden(f"spec.{field}[{index}].name", text))
    return field_errors


def _is_resize_supported_by_node(pod: Object) -> bool:
    """Whether the kubelet supports resizing, judging by a running container's status, if any."""
    for status in (pod.get("status") or {}).get("containerStatuses") or ():
        if (status.get("state") or {}).get("running") is not None:
            return status.get("resources") is not None
    return True


def _validate_no_resources_removed(new: Object, old: Object, path: str, field_errors: FieldErrors) -> None:
    new_resources, old_resources = new.get("resources") or {}, old.get("resources") or {}
    for section in ("requests", "limits"):
        if (old_resources.get(section) or {}).keys() - (new_resources.get(section) or {}).keys():
            field_errors.append(
                errors.field_forbidden(f"{path}.{section}", f"resource {section} cannot be removed")
            )


def _validate_only_resizable_changed(new: Object, old: Object, init: str, field_errors: FieldErrors) -> None:
    """Rejects changes other than CPU and memory. ``init`` is the path of an init container."""
    if new == old:
        return
    only_resources_changed = {**new, "resources": None} == {**old, "resources": None}
    if not only_resources_changed or _non_resizable_resources(
        new.get("resources")
    ) != _non_resizable_resources(old.get("resources")):
        qualifier = "for init or sidecar containers " if init else ""
        text = f"only cpu and memory resources {qualifier}are mutable"
        field_errors.append(errors.field_forbidden(init or "spec", text))
    if init and new.get("restartPolicy") != "Always" and _needs_restart_on_resize(new):
        text = "non-sidecar init containers with a resize policy of RestartContainer cannot be resized"
        field_errors.append(errors.field_forbidden(init, text))


def _needs_restart_on_resize(container: Object) -> bool:
    """Whether a resize restarts the container, which a regular init container cannot do."""
    policies = container.get("resizePolicy") or ()
    return any(item.get("restartPolicy") == "RestartContainer" for item in policies)


def _non_resizable_resources(resources: Object | None) -> Object:
    """Returns the resources that cannot be resized."""
    result: Object = {}
    for key, value in (resources or {}).items():
        if key in ("requests", "limits"):
            value = {
                name: amount for name, amount in (value or {}).items() if name not in _RESIZABLE_RESOURCES
            }
        if value:
            result[key] = value
    return result
