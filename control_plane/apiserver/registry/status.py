"""The generic status subresource.

Source: kubernetes/kubernetes pkg/registry/*/*/strategy.go (the status strategies).
"""

from __future__ import annotations

from control_plane.api import errors
from control_plane.api.meta import Object
from control_plane.apiserver.registry.generic import GenericRegistry, Lifecycle, carry
from control_plane.apiserver.registry.interface import Reply, UpdateTransform, Validating
from control_plane.apiserver.registry.strategy import any_path_segment
from control_plane.apiserver.registry.validation import objectmeta
from control_plane.apiserver.request import RequestContext


class StatusRegistry(GenericRegistry):
    """Updates only an object's status and some of its metadata."""

    def __init__(self, main: GenericRegistry, lifecycle: Lifecycle | None = None) -> None:
        super().__init__(main.resource, main.strategy, main.store, main.clock, lifecycle)
        self.verbs = frozenset(("get", "update", "patch"))

    def _prepare_update(self, context: RequestContext, new: Object, old: Object) -> None:
        for field in [*old, *[name for name in new if name not in old]]:
            if field not in ("status", "metadata"):
                carry(new, old, field)
        metadata, old_metadata = new["metadata"], old["metadata"]
        for field in self.strategy.status_keeps:
            carry(metadata, old_metadata, field)
        for prepare in self.strategy.prepare_status:
            prepare(context, new, old)

    def _validate_update(self, new: Object, old: Object) -> list[errors.FieldError]:
        metadata, old_metadata = new["metadata"], old["metadata"]
        found = objectmeta.validate_object_meta_update(metadata, old_metadata)
        if metadata != old_metadata:
            found += objectmeta.validate_object_meta(metadata, self.resource.namespaced, any_path_segment)
        return found + self.strategy.validate_status(new, old)

    def _warn(self, context: RequestContext, new: Object, old: Object | None) -> None:
        """Skips warnings, because status is written by controllers."""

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
        async def existing_only(old: Object | None) -> Object:
            if old is None:
                raise self.not_found(name)
            return await transform(old)

        return await super().update(context, namespace, name, existing_only, validating)
