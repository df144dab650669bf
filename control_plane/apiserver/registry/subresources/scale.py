"""``scale``: the replica count of a workload as an ``autoscaling/v1`` Scale.

Source: kubernetes/kubernetes pkg/registry/apps/*/storage/storage.go (ScaleREST).
"""

from control_plane.api import errors, meta, selectors
from control_plane.api.meta import GroupVersionKind, Object
from control_plane.apiserver.registry import scale_fields
from control_plane.apiserver.registry.generic import GenericRegistry
from control_plane.apiserver.registry.interface import Reply, UpdateTransform, Validating
from control_plane.apiserver.registry.strategy import validate_path_segment_name
from control_plane.apiserver.registry.subresources.base import BaseRegistry
from control_plane.apiserver.registry.validation import common, objectmeta
from control_plane.apiserver.request import RequestContext
from control_plane.apiserver.storage.interface import Entry

SCALE = GroupVersionKind("autoscaling", "v1", "Scale")
META_FIELDS = ("name", "namespace", "uid", "resourceVersion", "creationTimestamp")


def to_scale(obj: Object) -> Object:
    """The scale of a workload."""
    metadata, spec, status = obj.get("metadata") or {}, obj.get("spec") or {}, obj.get("status") or {}
    selector = spec.get("selector")
    if selector and all(isinstance(value, str) for value in selector.values()):
        # A ReplicationController's selector is a plain map.
        text = str(selectors.from_label_map(selector))
    else:
        text = str(selectors.from_label_selector(selector)) if selector else ""
    scale_status: Object = {"replicas": status.get("replicas") or 0}
    if text:
        scale_status["selector"] = text
    replicas = spec.get("replicas") or 0
    return {
        "kind": "Scale",
        "apiVersion": "autoscaling/v1",
        "metadata": {field: metadata[field] for field in META_FIELDS if metadata.get(field)},
        "spec": {"replicas": replicas} if replicas else {},
        "status": scale_status,
    }


def reply_to_object(reply: Reply) -> Object:
    return reply.decode() if isinstance(reply, Entry) else reply


class ScaleRegistry(BaseRegistry):
    """Reads and updates ``spec.replicas`` of a built-in workload."""

    verbs = frozenset(("get", "update", "patch"))

    def __init__(self, main: GenericRegistry) -> None:
        super().__init__(SCALE, f"{main.resource.resource}/scale", main.resource.group)
        self._main_registry = main
        self._replicas_paths = {main.api_version: scale_fields.replicas_path(".spec.replicas")}

    async def get(
        self, context: RequestContext, namespace: str, name: str, resource_version: str = ""
    ) -> Reply:
        return to_scale(
            reply_to_object(await self._main_registry.get(context, namespace, name, resource_version))
        )

    async def update(
        self,
        context: RequestContext,
        namespace: str,
        name: str,
        transform: UpdateTransform,
        validating: Validating,
        *,
        allow_create: bool = False,
    ) -> tuple[Reply, bool]:
        async def apply_scale(current_obj: Object | None) -> Object:
            if current_obj is None:
                raise self._main_registry.not_found_error(name)
            old_scale = to_scale(current_obj)
            entries = current_obj["metadata"].get("managedFields") or []
            scale_entries = scale_fields.to_scale_managed_fields(entries, self._replicas_paths)
            if scale_entries:
                old_scale["metadata"]["managedFields"] = scale_entries
            new_scale = await transform(old_scale)
            check(new_scale, name)
            scale_metadata = new_scale.get("metadata") or {}
            uid = scale_metadata.get("uid") or meta.uid_of(current_obj)
            # For a PUT, the workload's registry reports the failed precondition.
            if uid != meta.uid_of(current_obj) and context.info.verb == "patch":
                text = f"UID in precondition: {uid}, UID in object meta: {meta.uid_of(current_obj)}"
                raise errors.conflict(self._resource, name, f"Precondition failed: {text}", self._group)
            version = scale_metadata.get("resourceVersion")
            replicas = (new_scale.get("spec") or {}).get("replicas") or 0
            metadata = {**current_obj["metadata"], "uid": uid}
            if version:
                metadata["resourceVersion"] = version
            owners = scale_metadata.get("managedFields") or []
            if owners != scale_entries:
                metadata["managedFields"] = scale_fields.to_parent_managed_fields(
                    entries, owners, self._main_registry.api_version, self._replicas_paths
                )
            return {
                **current_obj,
                "metadata": metadata,
                "spec": {**current_obj["spec"], "replicas": replicas},
            }

        async def validate_scale(new: Object | None, old: Object | None) -> None:
            # Validating admission sees the workload's real status and metadata, whatever the client has sent.
            assert new is not None and old is not None
            await validating(to_scale(new), to_scale(old))

        reply, _ = await self._main_registry.update(context, namespace, name, apply_scale, validate_scale)
        return to_scale(reply_to_object(reply)), False


def check(scale: Object, name: str) -> None:
    field_errors: list[errors.FieldError] = []
    common.validate_non_negative((scale.get("spec") or {}).get("replicas"), "spec.replicas", field_errors)
    if not (scale.get("metadata") or {}).get("name"):
        field_errors.append(errors.field_required("metadata.name"))
    else:
        metadata = scale["metadata"]
        field_errors += objectmeta.validate_object_meta(
            metadata, bool(metadata.get("namespace")), validate_path_segment_name
        )
    if field_errors:
        raise errors.invalid("Scale", name, field_errors, "autoscaling")
