"""Admission plugins that check the existence and phase of namespaces.

Source: k8s.io/apiserver/pkg/admission/plugin/namespace/lifecycle,
kubernetes/plugin/pkg/admission/namespace/{autoprovision,exists}.
"""

import contextlib
import uuid

from control_plane.api import errors, meta
from control_plane.apiserver.admission import objects, plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes, Operation
from control_plane.apiserver.storage.interface import KeyExists
from control_plane.lib.clock import Clock

IMMORTAL_NAMESPACES = frozenset(("default", "kube-system", "kube-public"))
_NAMESPACES = plugin.Target("", "namespaces")
_LOCAL_REVIEWS = plugin.Target("authorization.k8s.io", "localsubjectaccessreviews")


class NamespaceLifecycle(plugin.Plugin):
    """Rejects new objects in missing or terminating namespaces, and protects system namespaces."""

    name = "NamespaceLifecycle"

    def __init__(self, cache: objects.Objects) -> None:
        self._object_cache = cache

    def is_mutating(self, target: plugin.Target, operation: Operation) -> bool:
        if target == _NAMESPACES:
            return operation == "DELETE"
        # Access reviews are not stored, so they are allowed in any namespace.
        return operation == "CREATE" and target != _LOCAL_REVIEWS

    async def mutate(self, attributes: AdmissionAttributes) -> None:
        if attributes.operation == "DELETE":
            if attributes.name in IMMORTAL_NAMESPACES:
                raise errors.forbidden("namespaces", attributes.name, "this namespace may not be deleted")
            return
        name = attributes.namespace
        if not name or (attributes.group, attributes.resource) == ("", "namespaces"):
            return
        namespace = await self._object_cache.get("namespaces", "", name)
        if namespace is None:
            raise errors.not_found("namespaces", name)
        is_terminating = namespace["metadata"].get("deletionTimestamp") or (
            (namespace.get("status") or {}).get("phase") == "Terminating"
        )
        if is_terminating:
            error = plugin.forbidden_error(
                attributes, f"unable to create new content in namespace {name} because it is being terminated"
            )
            cause = {
                "reason": "NamespaceTerminating",
                "message": f"namespace {name} is being terminated",
                "field": "metadata.namespace",
            }
            error.details["causes"] = [cause]
            raise error


class NamespaceExists(plugin.Plugin):
    """Rejects requests in a namespace that does not exist."""

    name = "NamespaceExists"

    def __init__(self, cache: objects.Objects) -> None:
        self._object_cache = cache

    def is_validating(self, target: plugin.Target, operation: Operation) -> bool:
        return target[:2] != ("", "namespaces") and operation in ("CREATE", "UPDATE", "DELETE")

    async def validate(self, attributes: AdmissionAttributes) -> None:
        name = attributes.namespace
        if name and await self._object_cache.get("namespaces", "", name) is None:
            raise errors.not_found("namespaces", name)


class NamespaceAutoProvision(plugin.Plugin):
    """Creates a missing namespace when the first object is created in it."""

    name = "NamespaceAutoProvision"

    def __init__(self, cache: objects.Objects, clock: Clock) -> None:
        self._object_cache = cache
        self._clock = clock

    def is_mutating(self, target: plugin.Target, operation: Operation) -> bool:
        return operation == "CREATE" and target[:2] != ("", "namespaces")

    async def mutate(self, attributes: AdmissionAttributes) -> None:
        name = attributes.namespace
        if attributes.dry_run or not name or self._object_cache.peek("namespaces", "", name) is not None:
            return
        namespace = {
            "kind": "Namespace",
            "apiVersion": "v1",
            "metadata": {
                "name": name,
                "uid": str(uuid.uuid4()),
                "creationTimestamp": meta.format_time(self._clock.now()),
                "labels": {"kubernetes.io/metadata.name": name},
            },
            "spec": {"finalizers": ["kubernetes"]},
            "status": {"phase": "Active"},
        }
        with contextlib.suppress(KeyExists):  # A concurrent request created it.
            await self._object_cache.store.create("namespaces", "", name, namespace)
