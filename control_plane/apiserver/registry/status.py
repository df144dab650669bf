"""The generic status subresource.

Source: kubernetes/kubernetes pkg/registry/*/*/strategy.go (the status strategies).
"""

from control_plane.api import errors
from control_plane.api.meta import Object
from control_plane.apiserver.registry.generic import GenericRegistry, Lifecycle, copy_old_field
from control_plane.apiserver.request import RequestContext
from control_plane.apiserver.storage.interface import Entry


class StatusRegistry(GenericRegistry):
    """Updates only an object's status and some of its metadata."""

    def __init__(self, main: GenericRegistry, lifecycle: Lifecycle | None = None) -> None:
        super().__init__(main.resource, main.strategy, main.store, main.clock, lifecycle)
        self.verbs = frozenset(("get", "update", "patch"))
        self._main_registry = main

    async def _after_delete(self, entry: Entry) -> None:
        """Cleans up as after any deletion. Cloud controllers remove finalizers through the status."""
        await self._main_registry._after_delete(entry)

    def _prepare_update(self, context: RequestContext, new: Object, old: Object) -> None:
        for field in [*old, *[name for name in new if name not in old]]:
            if field not in ("status", "metadata"):
                copy_old_field(new, old, field)
        metadata, old_metadata = new["metadata"], old["metadata"]
        for field in self.strategy.status_keeps:
            copy_old_field(metadata, old_metadata, field)
        for prepare_step in self.strategy.prepare_status:
            prepare_step(context, new, old)

    def _validate_update(self, new: Object, old: Object) -> list[errors.FieldError]:
        return self._validate_metadata_update(new, old) + self.strategy.validate_status(new, old)

    def _add_warnings(self, context: RequestContext, new: Object, old: Object | None) -> None:
        if self.strategy.status_warnings is not None:
            context.warnings += self.strategy.status_warnings(new, old)
