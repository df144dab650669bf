"""Manages ControllerRevisions, the numbered templates that DaemonSets and StatefulSets roll back to.

Source: k8s.io/kubernetes/pkg/controller/history.
"""

import contextlib
import copy
from collections.abc import Iterable, Mapping
from typing import Any

from control_plane.api import v1
from control_plane.api.errors import StatusError, is_already_exists, is_not_found
from control_plane.api.meta import (
    GroupVersionKind,
    Object,
    annotations_of,
    labels_of,
    metadata,
    name_of,
    namespace_of,
    new_controller_reference,
    uid_of,
)
from control_plane.api.resources import CONTROLLER_REVISIONS
from control_plane.client.informer import Informer
from control_plane.client.rest import Client
from control_plane.controller_manager.ownership import Ownership
from control_plane.controller_manager.workload.pod_template_hash import template_hash
lazy from control_plane.api import codec, pod_defaults

HASH_LABEL = "controller-revision-hash"
#: The hash label on a StatefulSet's revisions. Its pods use ``HASH_LABEL``.
_STATEFUL_SET_HASH_LABEL = "controller.kubernetes.io/hash"
_TEMPLATE = "io.k8s.api.core.v1.PodTemplateSpec"


type RevisionOwner = v1.StatefulSet | v1.DaemonSet


def owner_template_patch(owner: RevisionOwner) -> Object:
    """Returns a revision's data, a strategic merge patch that restores the template.

    Keys are sorted as in Go, because upstream's controllers compare the serialized bytes.
    """
    return _build_template_patch(owner["spec"]["template"])


def _build_template_patch(template: Mapping[str, object]) -> Object:
    patch: Object = _sort_keys({"spec": {"template": {**template, "$patch": "replace"}}})
    return patch


def _sort_keys(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _sort_keys(value[key]) for key in sorted(value)}
    if isinstance(value, list):
        return [_sort_keys(item) for item in value]
    return value


def normalized_revision_data(revision: v1.ControllerRevision) -> Object:
    """Returns a revision's data in normalized form, so that format differences replace no pods.

    Older releases kept empty values, and controllers before 1.34 wrote ``creationTimestamp: null``.
    A revision also lacks the defaults that were introduced after it was written.

    Source: kubernetes/kubernetes#134773.
    """
    data: Object = revision.get("data") or {}
    template = (data.get("spec") or {}).get("template")
    if not isinstance(template, dict):
        return data
    cleaned_template = {key: value for key, value in template.items() if key != "$patch"}
    holder = {"template": copy.deepcopy(codec.normalize_stored(cleaned_template, _TEMPLATE))}
    # A revision's data is not validated. One that is no template equals none.
    with contextlib.suppress(AttributeError, TypeError, ValueError):
        pod_defaults.default_workload_template(holder)
    return _build_template_patch(holder["template"])


def find_equal_revisions(
    owner: RevisionOwner, revisions: list[v1.ControllerRevision]
) -> list[v1.ControllerRevision]:
    """Returns the revisions that have the owner's current template."""
    desired_data = owner_template_patch(owner)
    equal_revisions = [item for item in revisions if item.get("data") == desired_data]
    if revisions and not equal_revisions:
        normalized_data = normalized_revision_data({"data": desired_data})
        equal_revisions = [item for item in revisions if normalized_revision_data(item) == normalized_data]
    return equal_revisions


def apply_revision(owner: v1.StatefulSet, revision: v1.ControllerRevision) -> v1.StatefulSet:
    """The owner as it was at a revision."""
    template = (((revision.get("data") or {}).get("spec") or {}).get("template")) or {}
    cleaned_template: Any = {key: value for key, value in template.items() if key != "$patch"}
    return {**owner, "spec": {**owner["spec"], "template": cleaned_template}}


def revision_number(revision: v1.ControllerRevision) -> int:
    return int(revision.get("revision") or 0)


def sort_revisions(revisions: Iterable[v1.ControllerRevision]) -> list[v1.ControllerRevision]:
    """Sorts revisions from oldest to newest.

    Source: history.SortControllerRevisions.
    """
    return sorted(
        revisions,
        key=lambda item: (revision_number(item), str(metadata(item).get("creationTimestamp")), name_of(item)),
    )


def new_revision(
    owner: RevisionOwner, kind: GroupVersionKind, number: int, collisions: int | None
) -> v1.ControllerRevision:
    template = owner["spec"]["template"]
    digest = template_hash(template, collisions)
    hash_label = _STATEFUL_SET_HASH_LABEL if kind.kind == "StatefulSet" else HASH_LABEL
    labels = {**((template.get("metadata") or {}).get("labels") or {}), hash_label: digest}
    annotations = dict(annotations_of(owner))
    revision: v1.ControllerRevision = {
        "apiVersion": "apps/v1",
        "kind": "ControllerRevision",
        "metadata": {
            "name": f"{name_of(owner)[:223]}-{digest}",
            "namespace": namespace_of(owner),
            "labels": labels,
            "ownerReferences": [new_controller_reference(owner, kind)],
        },
        "data": owner_template_patch(owner),
        "revision": number,
    }
    if annotations:
        revision["metadata"]["annotations"] = annotations
    return revision


def surplus_revisions(
    revisions: Iterable[v1.ControllerRevision], live: Iterable[str], limit: int
) -> list[v1.ControllerRevision]:
    """Returns the oldest revisions beyond ``limit`` whose names are not in ``live``.

    A negative limit keeps all revisions.
    """
    if limit < 0:
        return []
    live_names = set(live)
    old_revisions = [item for item in sort_revisions(revisions) if name_of(item) not in live_names]
    return old_revisions[: max(0, len(old_revisions) - limit)]


class HashCollision(Exception):
    """A different template has the same revision name, so ``collisionCount`` must be incremented."""


class RevisionHistory[OwnerT: RevisionOwner]:
    """Lists, creates, renumbers and prunes the revisions for one kind of owner."""

    def __init__(
        self,
        client: Client,
        owners: Informer[OwnerT],
        revisions: Informer[v1.ControllerRevision],
        kind: GroupVersionKind,
    ) -> None:
        self._client = client
        self._revision_informer = revisions
        self._owner_kind = kind
        self.ref_manager = Ownership(client, kind, owners, revisions)

    async def list_revisions(self, owner: OwnerT) -> list[v1.ControllerRevision]:
        """Returns the owner's revisions, oldest first. It adopts orphans, which pods may still reference."""
        return sort_revisions(await self.ref_manager.claim_objects(owner))

    async def ensure_current_revision(
        self, owner: OwnerT, revisions: list[v1.ControllerRevision]
    ) -> tuple[v1.ControllerRevision, list[v1.ControllerRevision]]:
        """Returns the current template's revision, created or renumbered as needed, and all revisions.

        Raises: Collision if another template has the same revision name.
        """
        equal_revisions = find_equal_revisions(owner, revisions)
        highest_number = revision_number(revisions[-1]) if revisions else 0
        if not equal_revisions:
            created_revision = await self._create_revision(owner, highest_number + 1)
            return created_revision, [*revisions, created_revision]
        existing_revision = equal_revisions[-1]
        if existing_revision is not revisions[-1]:
            updated_revision: v1.ControllerRevision = await self._client.update(
                CONTROLLER_REVISIONS, {**existing_revision, "revision": highest_number + 1}
            )
            self._revision_informer.cache_own_write(updated_revision)
            other_revisions = [item for item in revisions if item is not existing_revision]
            return updated_revision, [*other_revisions, updated_revision]
        return existing_revision, revisions

    async def _create_revision(self, owner: RevisionOwner, revision_number: int) -> v1.ControllerRevision:
        status = owner.get("status")
        collisions = status.get("collisionCount") if status else None
        if self._owner_kind.kind == "StatefulSet":
            # Its status gets a count of 0 after the first revision, which must not change that one's name.
            collisions = collisions or 0
        body = new_revision(owner, self._owner_kind, revision_number, collisions)
        try:
            created_revision: v1.ControllerRevision = await self._client.create(CONTROLLER_REVISIONS, body)
        except StatusError as error:
            if not is_already_exists(error):
                raise
            existing_revision: v1.ControllerRevision = await self._client.get(
                CONTROLLER_REVISIONS, name_of(body), namespace_of(owner)
            )
            if normalized_revision_data(existing_revision) == normalized_revision_data(body):
                self._revision_informer.cache_own_write(existing_revision)
                return existing_revision
            raise HashCollision(name_of(body)) from error
        self._revision_informer.cache_own_write(created_revision)
        return created_revision

    async def truncate_history(
        self,
        owner: RevisionOwner,
        revisions: list[v1.ControllerRevision],
        live: Iterable[str],
        *,
        reserved: int = 0,
    ) -> None:
        """Deletes revisions beyond ``revisionHistoryLimit``, of which ``reserved`` are already in use."""
        limit = owner["spec"].get("revisionHistoryLimit")
        limit = 10 if limit is None else int(limit)
        for item in surplus_revisions(revisions, live, max(0, limit - reserved) if reserved else limit):
            try:
                await self._client.delete(
                    CONTROLLER_REVISIONS, name_of(item), namespace_of(item), uid=uid_of(item)
                )
            except StatusError as error:
                if not is_not_found(error):
                    raise


def revision_hash(revision: Mapping[str, Any]) -> str:
    return str(labels_of(revision).get(HASH_LABEL) or "")
