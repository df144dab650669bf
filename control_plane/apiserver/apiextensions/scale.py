"""The scale subresource of custom resources.

Source: kubernetes/apiextensions-apiserver pkg/registry/customresource/etcd.go (ScaleREST).
"""

from control_plane.api import errors
from control_plane.api.meta import Object
from control_plane.apiserver.apiextensions import strategy as strategies
from control_plane.apiserver.apiextensions.crd_info import ScalePaths
from control_plane.apiserver.apiextensions.registry import CustomRegistry
from control_plane.apiserver.registry import scale_fields
from control_plane.apiserver.registry.interface import Reply, UpdateTransform, Validating
from control_plane.apiserver.registry.subresources import scale as scales
from control_plane.apiserver.registry.subresources.base import BaseRegistry
from control_plane.apiserver.request import RequestContext

#: Stands for a missing replica count, so that a patch of something else does not scale to zero.
_UNSET = -(2**31)


class CustomScaleRegistry(BaseRegistry):
    """Reads and writes the replica count at the paths that the CRD specifies."""

    verbs = frozenset(("get", "update", "patch"))

    def __init__(self, main: CustomRegistry, paths: ScalePaths, replicas_paths: scale_fields.Paths) -> None:
        """Wraps the main registry. ``replicas_paths`` maps each apiVersion to its replicas path."""
        super().__init__(scales.SCALE, f"{main.resource.resource}/scale", main.resource.group)
        self._main_registry = main
        self._scale_paths = paths
        self._replicas_paths = replicas_paths

    def _scale_of(self, obj: Object) -> Object:
        replicas, problem = strategies.value_at_path(obj, self._scale_paths.replicas)
        if problem or replicas is None:
            raise errors.internal_error(
                problem or f'the spec replicas field ".{self._scale_paths.replicas}" does not exist'
            )
        current_replicas, _ = strategies.value_at_path(obj, self._scale_paths.status_replicas)
        metadata = obj.get("metadata") or {}
        status: Object = {"replicas": current_replicas or 0}
        if self._scale_paths.selector:
            selector, _ = strategies.value_at_path(obj, self._scale_paths.selector)
            if selector:
                status["selector"] = selector
        return {
            "kind": "Scale",
            "apiVersion": "autoscaling/v1",
            "metadata": {field: metadata[field] for field in scales.META_FIELDS if metadata.get(field)},
            "spec": {"replicas": replicas} if replicas else {},
            "status": status,
        }

    async def get(
        self, context: RequestContext, namespace: str, name: str, resource_version: str = ""
    ) -> Reply:
        reply = await self._main_registry.get(context, namespace, name, resource_version)
        return self._scale_of(scales.reply_to_object(reply))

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
            old_scale = self._scale_of(_with_replicas(current_obj, self._scale_paths.replicas, None))
            is_unset = strategies.value_at_path(current_obj, self._scale_paths.replicas)[0] is None
            entries = current_obj["metadata"].get("managedFields") or []
            scale_entries = scale_fields.to_scale_managed_fields(entries, self._replicas_paths)
            if scale_entries:
                old_scale["metadata"]["managedFields"] = scale_entries
            new_scale = await transform(
                {**old_scale, "spec": {"replicas": _UNSET}} if is_unset else old_scale
            )
            if (new_scale.get("spec") or {}).get("replicas") == _UNSET:
                raise errors.bad_request(
                    f'the spec replicas field ".{self._scale_paths.replicas}" cannot be empty'
                )
            scales.check(new_scale, name)
            result = _with_replicas(
                current_obj, self._scale_paths.replicas, (new_scale.get("spec") or {}).get("replicas") or 0
            )
            new_metadata = new_scale.get("metadata") or {}
            metadata = dict(result["metadata"])
            if new_metadata.get("resourceVersion"):
                metadata["resourceVersion"] = new_metadata["resourceVersion"]
            owners = new_metadata.get("managedFields") or []
            if owners != scale_entries:
                metadata["managedFields"] = scale_fields.to_parent_managed_fields(
                    entries, owners, self._main_registry.api_version, self._replicas_paths
                )
            return {**result, "metadata": metadata}

        async def validate_scale(new: Object | None, old: Object | None) -> None:
            # The client's Scale can have any status and labels, which are not stored.
            assert new is not None and old is not None
            old = _with_replicas(old, self._scale_paths.replicas, None)
            await validating(self._scale_of(new), self._scale_of(old))

        reply, _ = await self._main_registry.update(context, namespace, name, apply_scale, validate_scale)
        return self._scale_of(scales.reply_to_object(reply)), False


def _with_replicas(obj: Object, path: str, replicas: int | None) -> Object:
    """Returns a copy with the replica count set. None keeps the current value or sets 0."""
    *parents, last_key = path.split(".")
    result = dict(obj)
    parent = result
    for part in parents:
        child = parent.get(part)
        parent[part] = dict(child) if isinstance(child, dict) else {}
        parent = parent[part]
    if replicas is not None or last_key not in parent:
        parent[last_key] = replicas or 0
    return result
