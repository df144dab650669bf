"""Deletes a namespace in two steps: it stays Terminating until ``spec.finalizers`` is empty.

Source: kubernetes/kubernetes pkg/registry/core/namespace/storage.
"""

from __future__ import annotations

from control_plane.api import meta
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry import deletion
from control_plane.apiserver.registry.generic import GenericRegistry
from control_plane.apiserver.registry.interface import DeleteOptions, Reply, UpdateTransform, Validating
from control_plane.apiserver.registry.validation import core
from control_plane.apiserver.request import RequestContext


def _released(namespace: Object) -> bool:
    """Whether the namespace controller has removed all of ``spec.finalizers``."""
    return not (namespace.get("spec") or {}).get("finalizers")


class NamespaceRegistry(GenericRegistry):
    """A deleted namespace is Terminating until ``spec.finalizers`` is empty."""

    def _plan(self, obj: Object, options: DeleteOptions) -> deletion.Remove | deletion.Keep:
        metadata, status = obj["metadata"], obj.get("status") or {}
        if metadata.get("deletionTimestamp") and _released(obj) and not metadata.get("finalizers"):
            return deletion.Remove()
        if metadata.get("deletionTimestamp"):
            return deletion.Keep(obj)
        finalizers = list(metadata.get("finalizers") or ())
        orphan = options.propagation_policy == "Orphan" or options.orphan_dependents is True
        if orphan and deletion.ORPHAN not in finalizers:
            finalizers.append(deletion.ORPHAN)
        marked = meta.with_metadata(
            obj,
            deletionTimestamp=meta.format_time(self.clock.now()),
            finalizers=finalizers or None,
        )
        marked["status"] = {**status, "phase": "Terminating"}
        if _released(obj) and not finalizers:
            return deletion.Remove()
        return deletion.Keep(marked)

    def _gone_after_update(self, new: Object, old: Object) -> bool:
        return _released(new) and deletion.gone_after_update(new, old)


class FinalizeRegistry(NamespaceRegistry):
    """Serves ``namespaces/finalize``. Removing the last finalizer completes the deletion."""

    def __init__(self, main: GenericRegistry) -> None:
        super().__init__(main.resource, main.strategy, main.store, main.clock)
        self.verbs = frozenset(("update",))

    def _prepare_update(self, context: RequestContext, new: Object, old: Object) -> None:
        new["status"] = old.get("status") or {}

    def _validate_update(self, new: Object, old: Object) -> list[FieldError]:
        return core.namespace(new)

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
