"""Relates workloads to the objects that they own, by controller reference and selector.

Workload controllers use this to find an object's owner, to find the owners that could adopt an orphan, and to
claim their objects at the start of a reconciliation.

Source: k8s.io/kubernetes/pkg/controller/controller_ref_manager.go, resolveControllerRef of each controller.
"""

from collections.abc import Callable, Iterator, Mapping
from typing import Any

from control_plane.api import selectors, v1
from control_plane.api.meta import (
    GroupVersionKind,
    Object,
    ObjectKey,
    controller_of,
    key_of,
    labels_of,
    name_of,
    namespace_of,
    uid_of,
)
from control_plane.client.informer import Informer
from control_plane.client.rest import Client
from control_plane.controller_manager.pod_adoption import RefManager
from control_plane.controller_manager.pods import OWNER_INDEX, index_by_controller, owner_index_key

#: The kinds that claim objects with a label selector.
type Workload = v1.Deployment | v1.ReplicaSet | v1.StatefulSet | v1.DaemonSet | v1.Job


def selector_of(owner: Workload) -> selectors.LabelSelector:
    return selectors.from_label_selector(owner["spec"].get("selector"))


class Ownership[OwnerT: Workload, ObjectT: Mapping[str, Any] = Object]:
    """Resolves ownership between one kind of owner and one kind of object from the caches.

    ``kind`` is the owners' kind. ``select`` reads an owner's selector, for kinds with another format.
    ``finalizer`` is added on adoption and removed on release.
    """

    def __init__(
        self,
        client: Client,
        kind: GroupVersionKind,
        owners: Informer[OwnerT],
        owned: Informer[ObjectT],
        select: Callable[[OwnerT], selectors.LabelSelector] = selector_of,
        finalizer: str = "",
    ) -> None:
        self._client = client
        self._owner_kind = kind
        self._owner_informer = owners
        self._owned_informer = owned
        self._get_owner_selector = select
        self._finalizer = finalizer
        owned.add_index(OWNER_INDEX, index_by_controller)

    def owner_of(self, item: ObjectT) -> OwnerT | None:
        """Returns the controlling owner, or None if it is of another kind, deleted or recreated."""
        reference = controller_of(item)
        if reference is None or reference.get("kind") != self._owner_kind.kind:
            return None
        owner = self._owner_informer.lister.get(str(reference["name"]), namespace_of(item))
        return owner if owner is not None and uid_of(owner) == reference.get("uid") else None

    def owner_key(self, item: ObjectT) -> ObjectKey | None:
        owner = self.owner_of(item)
        return key_of(owner) if owner is not None else None

    def adoption_candidates(self, orphan: ObjectT) -> Iterator[OwnerT]:
        """The owners that may adopt an object without a controller."""
        for owner in self._owner_informer.lister.list(namespace_of(orphan)):
            if self._get_owner_selector(owner).matches(labels_of(orphan)):
                yield owner

    async def claim_objects(
        self,
        owner: OwnerT,
        *,
        only: Callable[[ObjectT], bool] | None = None,
        also: Callable[[ObjectT], bool] | None = None,
    ) -> list[ObjectT]:
        """Adopts and releases objects as needed, and returns those that the owner controls.

        Objects that fail ``only`` are ignored. Objects that fail ``also`` are treated as not matching the
        selector.
        """

        async def get_live_owner() -> OwnerT:
            return await self._client.get(self._owner_informer.resource, name_of(owner), namespace_of(owner))

        manager = RefManager(
            self._client,
            self._owned_informer.resource,
            owner,
            self._owner_kind,
            self._get_owner_selector(owner),
            get_live_owner,
            self._finalizer,
        )
        candidates = [
            *self._owned_informer.lister.by_index(OWNER_INDEX, owner_index_key(owner, self._owner_kind.kind)),
            *self._owned_informer.lister.by_index(OWNER_INDEX, f"orphan/{namespace_of(owner)}"),
        ]
        return await manager.claim_objects((item for item in candidates if only is None or only(item)), also)
