"""Routes pod events to the workloads that own or could adopt the pods.

Source: k8s.io/kubernetes/pkg/controller/{replicaset,job,daemon,statefulset} (addPod, updatePod, deletePod).
"""

from collections.abc import Callable
from typing import Any

from control_plane.api import v1
from control_plane.api.meta import ObjectKey, controller_of, is_deleting, key_of, labels_of, uid_of
from control_plane.client.informer import Informer
from control_plane.controller_manager.expectations import Expectations
from control_plane.controller_manager.ownership import Ownership
from control_plane.controller_manager.pods import is_pod_terminated


class PodEvents:
    """Calls ``enqueue`` with a pod's owner, or with the owners that could adopt it.

    - ``expectations`` records the observed creations and deletions.
    - ``unowned`` is called for pods without an owner of this kind.
    - ``status_changed`` replaces ``enqueue`` for updates that cannot change which pods are active.
    """

    def __init__(
        self,
        ownership: Ownership[Any, v1.Pod],
        enqueue: Callable[[ObjectKey], None],
        expectations: Expectations[ObjectKey] | None = None,
        unowned: Callable[[v1.Pod], None] = lambda _: None,
        status_changed: Callable[[ObjectKey], None] | None = None,
    ) -> None:
        self._on_status_changed = status_changed or enqueue
        self._ownership = ownership
        self._enqueue_owner = enqueue
        self._expectations = expectations
        self._on_unowned_pod = unowned

    def register_handlers(self, pods: Informer[v1.Pod]) -> None:
        pods.add_handler(on_add=self._on_add, on_update=self._on_update, on_delete=self._on_delete)

    def _on_add(self, pod: v1.Pod) -> None:
        if is_deleting(pod):  # After a restart, a newly listed pod may already be terminating.
            self._on_delete(pod)
            return
        key = self._ownership.owner_key(pod)
        if key is None:
            self._on_orphan(pod)
            return
        if self._expectations is not None:
            self._expectations.creation_observed(key)
        self._enqueue_owner(key)

    def _on_update(self, old: v1.Pod, new: v1.Pod) -> None:
        old_key, key = self._ownership.owner_key(old), self._ownership.owner_key(new)
        if old_key is not None and old_key != key:
            self._enqueue_owner(old_key)
        if is_deleting(new):  # The replacement does not have to wait for the pod to terminate.
            self._on_delete(new)
        elif key is not None:
            # A binding adds the node's zone and region to the labels.
            is_binding = (old.get("spec") or {}).get("nodeName") != (new.get("spec") or {}).get("nodeName")
            is_relabeled = not is_binding and labels_of(old) != labels_of(new)
            status_only = old_key == key and not is_relabeled and not is_pod_terminated(new)
            (self._on_status_changed if status_only else self._enqueue_owner)(key)
        elif labels_of(old) != labels_of(new) or controller_of(old) != controller_of(new):
            self._on_orphan(new)

    def _on_delete(self, pod: v1.Pod) -> None:
        key = self._ownership.owner_key(pod)
        if key is None:
            self._on_unowned_pod(pod)
            return
        if self._expectations is not None:
            self._expectations.deletion_observed(key, uid_of(pod))
        self._enqueue_owner(key)

    def _on_orphan(self, pod: v1.Pod) -> None:
        self._on_unowned_pod(pod)
        if controller_of(pod) is None:
            for owner in self._ownership.adoption_candidates(pod):
                self._enqueue_owner(key_of(owner))
