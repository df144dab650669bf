"""The binding, ephemeralcontainers and resize subresources of pods.

Source: kubernetes pkg/registry/core/pod/storage/storage.go, pkg/registry/core/pod/strategy.go.
"""

from control_plane.api import errors, meta, pod_defaults, qos, validation_names
from control_plane.api.errors import FieldError, StatusError
from control_plane.api.meta import GroupVersionKind, Object
from control_plane.apiserver.registry.generic import GenericRegistry, copy_old_field
from control_plane.apiserver.registry.interface import Reply, Validating
from control_plane.apiserver.registry.strategies import legacy_annotations
from control_plane.apiserver.registry.subresources.base import SUCCESS, BaseRegistry
from control_plane.apiserver.registry.validation import (
    common,
    objectmeta,
    pod_annotations,
    pod_resize,
    pod_updates,
)
from control_plane.apiserver.request import RequestContext
from control_plane.apiserver.storage.interface import NotFound

BINDING = GroupVersionKind("", "v1", "Binding")


# ---- binding


def _check_binding(binding: Object, name: str) -> None:
    """Validates a Binding. As upstream, an invalid one is a 500 without a reason."""
    target = binding.get("target") or {}
    field_errors: list[FieldError] = []
    if target.get("kind") not in (None, "", "Node"):
        field_errors.append(errors.field_not_supported("target.kind", target["kind"], ("Node", "<empty>")))
    if not target.get("name"):
        field_errors.append(errors.field_required("target.name"))
    elif not field_errors:
        common.validate_dns_subdomain(target["name"], "target.name", field_errors)
    metadata = binding.get("metadata") or {}
    objectmeta.validate_annotations(metadata.get("annotations"), "metadata.annotations", field_errors)
    objectmeta.validate_labels(metadata.get("labels"), "metadata.labels", field_errors)
    if field_errors:
        error_list = ", ".join(map(str, field_errors))
        raise StatusError(500, "", error_list if len(field_errors) == 1 else f"[{error_list}]")
    if not name:
        raise errors.bad_request("Name parameter required.")
    for problem in validation_names.is_path_segment_name(name):
        raise errors.bad_request(f'Name parameter invalid: "{name}": {problem}')


def assign_pod_to_node(pod: Object, binding: Object, now: str) -> Object:
    """Returns the pod assigned to the binding's node.

    Raises: StatusError for a pod that cannot be bound (any more).
    """
    metadata, spec = pod["metadata"], pod.get("spec") or {}
    name, node = metadata["name"], binding["target"]["name"]
    if metadata.get("deletionTimestamp"):
        raise errors.conflict(
            "pods/binding", name, f"pod {name} is being deleted, cannot be assigned to a host"
        )
    if spec.get("nodeName"):
        text = f'pod {name} is already assigned to node "{spec["nodeName"]}"'
        raise errors.conflict("pods/binding", name, text)
    if spec.get("schedulingGates"):
        text = f"pod {name} has non-empty .spec.schedulingGates"
        raise errors.conflict("pods/binding", name, text)
    annotations = legacy_annotations.without_legacy_keys(
        (binding.get("metadata") or {}).get("annotations") or {}
    )
    new_metadata = dict(metadata)
    if annotations:
        new_metadata["annotations"] = {**(metadata.get("annotations") or {}), **annotations}
    labels = (binding.get("metadata") or {}).get("labels")
    if labels:
        new_metadata["labels"] = {**(metadata.get("labels") or {}), **labels}
    # A bound pod no longer has a nominated node.
    status = {key: value for key, value in (pod.get("status") or {}).items() if key != "nominatedNodeName"}
    scheduled_condition: Object = {
        "type": "PodScheduled",
        "status": "True",
        "lastProbeTime": None,
        "lastTransitionTime": now,
    }
    conditions = list(status.get("conditions") or ())
    position = next(
        (index for index, item in enumerate(conditions) if item.get("type") == "PodScheduled"), None
    )
    if position is None:
        conditions.append(scheduled_condition)
    elif conditions[position].get("status") != "True":
        conditions[position] = scheduled_condition
    bound_pod = {
        **pod,
        "metadata": new_metadata,
        "spec": {**spec, "nodeName": node},
        "status": {**status, "conditions": conditions},
    }
    if annotations:
        field_errors = pod_annotations.validate_update(bound_pod, pod)
        objectmeta.validate_annotations(new_metadata["annotations"], "metadata.annotations", field_errors)
        if field_errors:
            raise errors.invalid("Binding", "", field_errors)
    return bound_pod


class BindingRegistry(BaseRegistry):
    """Assigns a pod to a node, through ``pods/binding`` or the legacy ``bindings`` resource."""

    verbs = frozenset(("create",))

    def __init__(self, main: GenericRegistry, resource: str) -> None:
        super().__init__(BINDING, resource)
        self._pod_registry = main

    async def create(
        self, context: RequestContext, namespace: str, name: str, obj: Object, validating: Validating
    ) -> Reply:
        binding_name = meta.name_of(obj)
        name = name or binding_name
        if binding_name and binding_name != name:
            raise errors.bad_request(
                f"name in URL does not match name in Binding object: {name} != {binding_name}"
            )
        _check_binding(obj, name)
        await validating(obj, None)
        binding_metadata = obj.get("metadata") or {}
        now = meta.format_time(self._pod_registry.clock.now())

        async def bind_pod(current_pod: Object | None, revision: int) -> Object:
            if current_pod is None:
                raise self._pod_registry.not_found_error(name)
            for field in ("uid", "resourceVersion"):
                if binding_metadata.get(field) and binding_metadata[field] != current_pod["metadata"].get(
                    field
                ):
                    field_name = "UID" if field == "uid" else "ResourceVersion"
                    text = (
                        f"Precondition failed: {field_name} in precondition: {binding_metadata[field]}, "
                        f"{field_name} in object meta: {current_pod['metadata'].get(field) or ''}"
                    )
                    raise errors.conflict("pods/binding", name, text)
            return assign_pod_to_node(current_pod, obj, now)

        store, prefix = self._pod_registry.store, self._pod_registry.prefix
        if context.dry_run:
            entry = await store.get(prefix, namespace, name)
            await bind_pod(entry.decode() if entry else None, entry.revision if entry else 0)
        else:
            try:
                await store.update(prefix, namespace, name, bind_pod)
            except NotFound as error:
                raise self._pod_registry.not_found_error(name) from error
        return {**SUCCESS, "code": 201}


# ---- ephemeral containers and resize


def _restore_old_metadata(new: Object, old: Object) -> None:
    """Restores the old metadata, except for managedFields and resourceVersion."""
    metadata = dict(old["metadata"])
    for field in ("resourceVersion", "managedFields"):
        if field in new["metadata"]:
            metadata[field] = new["metadata"][field]
    new["metadata"] = metadata


class EphemeralContainersRegistry(GenericRegistry):
    """Adds ephemeral containers to a pod, as ``kubectl debug`` does."""

    def __init__(self, main: GenericRegistry) -> None:
        super().__init__(main.resource, main.strategy, main.store, main.clock)
        self.verbs = frozenset(("get", "update", "patch"))

    def _prepare_update(self, context: RequestContext, new: Object, old: Object) -> None:
        desired_containers = (new.get("spec") or {}).get("ephemeralContainers")
        spec = {name: value for name, value in old["spec"].items() if name != "ephemeralContainers"}
        if desired_containers:
            spec["ephemeralContainers"] = desired_containers
        new["spec"], new["status"] = spec, old.get("status") or {}
        _restore_old_metadata(new, old)
        if spec != old["spec"]:
            new["metadata"]["generation"] = meta.next_generation(old["metadata"].get("generation"))

    def _validate_update(self, new: Object, old: Object) -> list[FieldError]:
        return pod_updates.validate_ephemeral_containers_update(new, old)


class ResizeRegistry(GenericRegistry):
    """Resizes the CPU and memory of a running pod in place."""

    def __init__(self, main: GenericRegistry) -> None:
        super().__init__(main.resource, main.strategy, main.store, main.clock)
        self.verbs = frozenset(("get", "update", "patch"))

    def _prepare_update(self, context: RequestContext, new: Object, old: Object) -> None:
        spec, old_spec = new.get("spec") or {}, old["spec"]
        merged_spec = dict(old_spec)
        for field in ("containers", "initContainers"):
            current_containers, desired_containers = old_spec.get(field) or [], spec.get(field) or []
            if [item.get("name") for item in current_containers] != [
                item.get("name") for item in desired_containers
            ]:
                merged_spec[field] = desired_containers  # Validation rejects this.
            elif current_containers:
                merged_spec[field] = [
                    _with_resized_resources(item, target)
                    for item, target in zip(current_containers, desired_containers, strict=True)
                ]
        if spec.get("resources") is not None:
            merged_spec["resources"] = spec["resources"]
        pod_defaults.default_pod_level_resources(merged_spec)
        new["spec"], new["status"] = merged_spec, old.get("status") or {}
        _restore_old_metadata(new, old)
        if merged_spec != old_spec:
            new["metadata"]["generation"] = meta.next_generation(old["metadata"].get("generation"))

    def _validate_update(self, new: Object, old: Object) -> list[FieldError]:
        old_qos_class = (old.get("status") or {}).get("qosClass") or qos.class_of_pod_spec(old["spec"])
        return pod_resize.validate_pod_resize(new, old, qos.class_of_pod_spec(new["spec"]), old_qos_class)


def _with_resized_resources(container: Object, desired_container: Object) -> Object:
    result = {**container, "resources": desired_container.get("resources") or {}}
    copy_old_field(result, desired_container, "resizePolicy")
    return result
