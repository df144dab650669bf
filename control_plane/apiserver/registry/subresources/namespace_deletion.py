"""Deletes a namespace in two steps: it stays Terminating until ``spec.finalizers`` is empty.

Source: kubernetes/kubernetes pkg/registry/core/namespace/storage.
"""

from control_plane.api import meta
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry import deletion
from control_plane.apiserver.registry.generic import GenericRegistry
from control_plane.apiserver.registry.interface import DeleteOptions
from control_plane.apiserver.registry.validation import core
from control_plane.apiserver.request import RequestContext


def _has_no_spec_finalizers(namespace: Object) -> bool:
    """Whether the namespace controller has removed all of ``spec.finalizers``."""
    return not (namespace.get("spec") or {}).get("finalizers")


class NamespaceRegistry(GenericRegistry):
    """A deleted namespace is Terminating until ``spec.finalizers`` is empty."""

    def _check_delete_preconditions(self, obj: Object, options: DeleteOptions) -> None:
        metadata = obj["metadata"]
        for field, expected, actual in (
            ("UID", options.precondition_uid, metadata.get("uid")),
            ("ResourceVersion", options.precondition_resource_version, metadata.get("resourceVersion")),
        ):
            if expected and expected != actual:
                detail = f"{field} in precondition: {expected}, {field} in object meta: {actual}"
                raise self.conflict_error(metadata["name"], f"Precondition failed: {detail}")

    def _plan_deletion(self, obj: Object, options: DeleteOptions) -> deletion.Remove | deletion.Keep:
        metadata = obj["metadata"]
        if metadata.get("deletionTimestamp"):
            return (
                super()._plan_deletion(obj, options) if _has_no_spec_finalizers(obj) else deletion.Keep(obj)
            )
        # Unlike other resources, namespaces take `orphanDependents: false` to mean the foreground.
        if options.orphan_dependents is False:
            options = DeleteOptions(propagation_policy="Foreground")
        finalizers = deletion.finalizers_for_propagation(
            list(metadata.get("finalizers") or ()), options, self.strategy
        )
        terminating_namespace = meta.with_metadata(
            obj, deletionTimestamp=meta.format_time(self.clock.now()), finalizers=finalizers or None
        )
        terminating_namespace["status"] = {**(obj.get("status") or {}), "phase": "Terminating"}
        return (
            deletion.Remove()
            if _has_no_spec_finalizers(obj) and not finalizers
            else deletion.Keep(terminating_namespace)
        )

    def _should_delete_during_update(self, new: Object, old: Object) -> bool:
        return _has_no_spec_finalizers(new) and deletion.should_delete_during_update(new, old)


class FinalizeRegistry(NamespaceRegistry):
    """Serves ``namespaces/finalize``. Removing the last finalizer completes the deletion."""

    def __init__(self, main: GenericRegistry) -> None:
        super().__init__(main.resource, main.strategy, main.store, main.clock)
        self.verbs = frozenset(("update",))

    def _prepare_update(self, context: RequestContext, new: Object, old: Object) -> None:
        new["status"] = old.get("status") or {}

    def _validate_update(self, new: Object, old: Object) -> list[FieldError]:
        return self._validate_metadata_update(new, old) + core.validate_namespace(new, indexed=True)
