"""The part of the generic registry that validates what is written."""

import builtins
from collections.abc import Callable

from control_plane.api import equal_quantities, errors
from control_plane.api.meta import Object
from control_plane.apiserver import offloading
from control_plane.apiserver.registry import reading
from control_plane.apiserver.registry.validation import objectmeta
from control_plane.apiserver.request import RequestContext

#: Bytes of an object that take about ten milliseconds to validate. The server's own writes pass no endpoint
#: that could mark them as heavy.
_INLINE_BYTES = 128 * 1024


class ValidatingRegistry(reading.ReadingRegistry):
    """Runs the strategy's validation and collects its warnings."""

    async def _find_field_errors(
        self,
        context: RequestContext,
        validate: Callable[..., builtins.list[errors.FieldError]],
        *objects: Object,
    ) -> builtins.list[errors.FieldError]:
        """The errors that `validate` finds. It runs in a worker if the new or the stored object is large."""
        size = context.body_size
        if len(objects) > 1:
            metadata = objects[1]["metadata"]
            entry = self.store.peek(self.prefix, metadata.get("namespace", ""), metadata["name"])
            size = max(size, len(entry.data) if entry is not None else 0)
        if size > _INLINE_BYTES:
            return await offloading.offload(context.user.name, validate, *objects)
        return await offloading.run(validate, *objects)

    async def _find_update_errors(
        self, context: RequestContext, new: Object, old: Object
    ) -> builtins.list[errors.FieldError]:
        """Validates an update. A quantity in another unit is no change, but is rare, so it comes second."""
        field_errors = await self._find_field_errors(context, self._validate_update, new, old)
        if not field_errors:
            return field_errors
        comparable_old = await offloading.run(equal_quantities.with_units_of, old, new, self.kind)
        if comparable_old is old:
            return field_errors
        return await self._find_field_errors(context, self._validate_update, new, comparable_old)

    def _validate_create(self, obj: Object) -> builtins.list[errors.FieldError]:
        strategy = self.strategy
        check_name = strategy.check_name_of(obj) if strategy.check_name_of else strategy.check_name
        field_errors = objectmeta.validate_object_meta(obj["metadata"], self.resource.namespaced, check_name)
        return field_errors + strategy.validate(obj)

    async def _validate_and_warn_on_create(self, context: RequestContext, obj: Object) -> None:
        strategy = self.strategy
        field_errors = await self._find_field_errors(context, self._validate_create, obj)
        if strategy.validate_request is not None:
            field_errors += await offloading.run(strategy.validate_request, context, obj, None)
        if field_errors:
            raise self.invalid_error(obj["metadata"].get("name") or "", field_errors)
        await offloading.run(self._add_warnings, context, obj, None)

    def _add_warnings(self, context: RequestContext, new: Object, old: Object | None) -> None:
        if self.strategy.warnings is not None:
            messages = self.strategy.warnings(new, old)
            # A write that is retried after a conflict would repeat its warnings.
            existing_warnings = set(context.warnings)
            context.warnings += [text for text in messages if text not in existing_warnings]

    def _validate_update(self, new: Object, old: Object) -> builtins.list[errors.FieldError]:
        metadata, old_metadata = new["metadata"], old["metadata"]
        strategy = self.strategy
        field_errors: builtins.list[errors.FieldError] = []
        if metadata != old_metadata:
            check_name = strategy.check_name_again or strategy.check_name
            field_errors += objectmeta.validate_object_meta(metadata, self.resource.namespaced, check_name)
        field_errors += objectmeta.validate_object_meta_update(metadata, old_metadata)
        return field_errors + strategy.validate_update(new, old)
