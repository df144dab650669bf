"""Runs snapshot reconciliation while the CRDs exist and no external snapshot-controller does.

Upstream's controller is detected by its image name. Its ServiceAccount must be allowed to create
VolumeSnapshotContents, so that an unprivileged pod cannot disable this controller.
"""

import asyncio
import logging
import re
from typing import Final

from control_plane.api import v1
from control_plane.api.data_sources import SNAPSHOT_CLASSES, SNAPSHOT_CONTENTS, SNAPSHOTS
from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import key_of, namespace_of
from control_plane.api.resources import PERSISTENT_VOLUME_CLAIMS, PODS, SUBJECT_ACCESS_REVIEWS
from control_plane.client.informer import Informer
from control_plane.client.rest import Unavailable
from control_plane.controller_manager import discovery
from control_plane.controller_manager.context import ControllerContext
from control_plane.controller_manager.snapshot.rules import GROUP_SNAPSHOTS
from control_plane.controller_manager.snapshot.snapshots import VolumeSnapshotReconciler
from control_plane.controller_manager.snapshot.store import EVENT_SOURCE

log = logging.getLogger(__name__)

_BY_IMAGE: Final = "image"
_IMAGE: Final = re.compile(r"(^|[/-])snapshot-controller([:@]|$)")
_POLL_SECONDS: Final = 10.0


def index_snapshot_controller_pods(pod: v1.Pod) -> tuple[str, ...]:
    """Pods that run upstream's snapshot-controller, whichever registry it is from."""
    if (pod.get("status") or {}).get("phase") != "Running":
        return ()
    images = (str(container.get("image") or "") for container in pod["spec"].get("containers") or ())
    return (_BY_IMAGE,) if any(_IMAGE.search(image) for image in images) else ()


class SnapshotController:
    """Periodically checks whether to start or stop the built-in snapshot reconcilers."""

    def __init__(self, context: ControllerContext) -> None:
        self._context = context
        self._client = context.client
        self._pod_informer: Informer[v1.Pod] = context.informers.informer(PODS)
        self._pod_informer.add_index(_BY_IMAGE, index_snapshot_controller_pods)
        claims: Informer[v1.PersistentVolumeClaim] = context.informers.informer(PERSISTENT_VOLUME_CLAIMS)
        claims.on_change(self._on_pvc)
        context.recorder(EVENT_SOURCE)  # Only recorders that exist at startup are run.
        self._reconciler: VolumeSnapshotReconciler | None = None

    def _on_pvc(self, claim: v1.PersistentVolumeClaim) -> None:
        if self._reconciler is not None:
            self._reconciler.enqueue_snapshots_for_pvc(claim)

    async def run(self) -> None:
        await self._pod_informer.wait_for_sync()
        task: asyncio.Task[None] | None = None
        logged_reason: str | None = None
        had_groups = False
        async with asyncio.TaskGroup() as group:
            while True:
                try:
                    reason = await self._inactive_reason()
                    has_groups = not reason and await self._has_group_snapshots(had_groups)
                except (StatusError, Unavailable) as error:
                    log.info("snapshots: %s; retrying", error)
                    await self._context.clock.sleep(_POLL_SECONDS)
                    continue
                if reason != logged_reason:
                    log.info("snapshots: %s", reason or "this controller manages them")
                logged_reason = reason
                if task is not None and (reason or has_groups is not had_groups):
                    self._reconciler = None
                    task.cancel()
                    await asyncio.wait([task])
                    task = None
                had_groups = has_groups
                if not reason and task is None:
                    self._reconciler = VolumeSnapshotReconciler(self._context, with_groups=has_groups)
                    task = group.create_task(self._reconciler.run(), name="snapshots")
                await self._context.clock.sleep(_POLL_SECONDS)

    async def _has_group_snapshots(self, had_groups: bool) -> bool:
        """Returns whether group snapshots are in use. They are not watched until the first one exists.

        Raises: StatusError, Unavailable.
        """
        served_kinds = await discovery.discover_kinds(
            self._client, GROUP_SNAPSHOTS.group, GROUP_SNAPSHOTS.version
        )
        kinds = {f"{GROUP_SNAPSHOTS.kind}{suffix}" for suffix in ("", "Content", "Class")}
        if not kinds <= served_kinds:
            return False
        return had_groups or bool((await self._client.list(GROUP_SNAPSHOTS, limit=1)).items)

    async def _inactive_reason(self) -> str:
        """Returns why this controller must not manage snapshots, or an empty string.

        Raises: StatusError, Unavailable.
        """
        served_kinds = await discovery.discover_kinds(self._client, SNAPSHOTS.group, SNAPSHOTS.version)
        if missing_kinds := {SNAPSHOTS.kind, SNAPSHOT_CONTENTS.kind, SNAPSHOT_CLASSES.kind} - served_kinds:
            return f"the cluster has no {' and '.join(sorted(missing_kinds))}"
        for pod in self._pod_informer.lister.by_index(_BY_IMAGE, _BY_IMAGE):
            if await self._can_create_snapshot_contents(pod):
                return f"pod {key_of(pod)} manages them"
        return ""

    async def _can_create_snapshot_contents(self, pod: v1.Pod) -> bool:
        account = pod["spec"].get("serviceAccountName") or "default"
        attributes = {
            "group": SNAPSHOT_CONTENTS.group,
            "resource": SNAPSHOT_CONTENTS.resource,
            "verb": "create",
        }
        spec = {
            "user": f"system:serviceaccount:{namespace_of(pod)}:{account}",
            "groups": ["system:serviceaccounts", f"system:serviceaccounts:{namespace_of(pod)}"],
            "resourceAttributes": attributes,
        }
        try:
            response = await self._client.create(SUBJECT_ACCESS_REVIEWS, {"spec": spec})
        except StatusError as error:
            if is_not_found(error):
                return False
            raise
        return bool(response["status"].get("allowed"))
