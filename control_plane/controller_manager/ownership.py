"""Who controls whom: the owners of one kind and the objects they make, by controller reference and selector.

The controllers of workloads share this: an event about an object leads to its owner, an orphan to the owners
that may adopt it, and a reconciliation starts with claiming what belongs to the owner.

Source: k8s.io/kubernetes/pkg/controller/controller_ref_manager.go, resolveControllerRef of each controller.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Generic

from control_plane.api import selectors
from control_plane.api.meta import (
    GroupVersionKind,
    Object,
    ObjectKey,
    ObjectT,
    controller_of,
    key_of,
    labels_of,
    name_of,
    namespace_of,
    uid_of,
)
from control_plane.client.informer import Informer
from control_plane.client.rest import Client
from control_plane.controller_manager.pods import OWNER_INDEX, RefManager, index_by_controller


def selector_of(owner: Object) -> selectors.LabelSelector:
    return selectors.from_object(owner["spec"].get("selector"))


class Ownership(Generic[ObjectT]):
    """The owners of one kind and what they own, as the informers know them.

    Args:
        kind: of the owners, as controller references name it.
        select: the selector of an owner, for kinds that write it in another form.
        finalizer: that what belongs to an owner has: it comes and goes with the reference.
    """

    def __init__(
        self,
        client: Client,
        kind: GroupVersionKind,
        owners: Informer,
        owned: Informer[ObjectT],
        select: Callable[[Object], selectors.LabelSelector] = selector_of,
        finalizer: str = "",
    ) -> None:
        self._client = client
        self._kind = kind
        self._owners = owners
        self._owned = owned
        self._select = select
        self._finalizer = finalizer
        owned.add_index(OWNER_INDEX, index_by_controller)

    def owner_of(self, item: ObjectT) -> Object | None:
        """The controlling owner; None where it is of another kind, gone, or another one of the same name."""
        reference = controller_of(item)
        if reference is None or reference.get("kind") != self._kind.kind:
            return None
        owner = self._owners.lister.get(str(reference["name"]), namespace_of(item))
        return owner if owner is not None and uid_of(owner) == reference.get("uid") else None

    def owner_key(self, item: ObjectT) -> ObjectKey | None:
        owner = self.owner_of(item)
        return key_of(owner) if owner is not None else None

    def matching(self, orphan: ObjectT) -> Iterator[Object]:
        """The owners that may adopt an object without a controller."""
        for owner in self._owners.lister.list(namespace_of(orphan)):
            if self._select(owner).matches(labels_of(orphan)):
                yield owner

    async def claim(
        self,
        owner: Object,
        *,
        only: Callable[[ObjectT], bool] | None = None,
        also: Callable[[ObjectT], bool] | None = None,
    ) -> list[ObjectT]:
        """The objects that belong to the owner, after adoption and release.

        Args:
            only: objects that are looked at; the others are neither claimed nor released.
            also: what an object must meet beside the selector, or be released.
        """

        async def fresh() -> Object:
            return await self._client.get(self._owners.resource, name_of(owner), namespace_of(owner))

        manager = RefManager(
            self._client, self._owned.resource, owner, self._kind, self._select(owner), fresh, self._finalizer
        )
        candidates = [
            *self._owned.lister.by_index(OWNER_INDEX, uid_of(owner)),
            *self._owned.lister.by_index(OWNER_INDEX, f"orphan/{namespace_of(owner)}"),
        ]
        return await manager.claim((item for item in candidates if only is None or only(item)), also)
