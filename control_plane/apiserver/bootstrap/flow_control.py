"""Maintains the default API Priority and Fairness objects.

Mandatory objects are always restored. Suggested ones are restored if ``apf.kubernetes.io/autoupdate-spec`` is
true, or if it is absent and the object was never edited.

Source: kubernetes/pkg/registry/flowcontrol/{rest,ensurer}.
"""

import logging
from collections.abc import Sequence
from typing import Final

from control_plane.api import errors, meta
from control_plane.api.meta import Object
from control_plane.apiserver.bootstrap import flow_control_objects as table
from control_plane.apiserver.bootstrap import writer
from control_plane.apiserver.storage.interface import BackendUnavailable, Store
from control_plane.lib.clock import Clock

log = logging.getLogger(__name__)

_GROUP: Final = "flowcontrol.apiserver.k8s.io"
LEVELS: Final = writer.ResourceId(_GROUP, "v1", "prioritylevelconfigurations")
SCHEMAS: Final = writer.ResourceId(_GROUP, "v1", "flowschemas")
#: Seconds between rounds.
INTERVAL: Final = 60.0


def reconcile_mandatory(existing: Object, desired: Object) -> Object | None:
    """Returns the corrected mandatory object, or None if it is up to date."""
    annotations = meta.annotations_of(existing)
    spec, is_same_spec = desired["spec"], existing.get("spec") == desired["spec"]
    if existing["metadata"]["name"] == table.EXEMPT and not is_same_spec and "exempt" in spec:
        # Administrators may change the exempt level's shares.
        exempt_config = (existing.get("spec") or {}).get("exempt")
        spec = {**spec, "exempt": exempt_config or spec["exempt"]}
        is_same_spec = existing.get("spec") == spec
    if is_same_spec and annotations.get(table.AUTOUPDATE) == "true":
        return None
    return _with_spec_and_autoupdate(existing, spec, "true")


def reconcile_suggested(existing: Object, desired: Object) -> Object | None:
    """Returns the corrected suggested object, or None if it needs no update."""
    annotation_value = meta.annotations_of(existing).get(table.AUTOUPDATE, "").lower()
    should_auto_update = annotation_value in ("true", "1", "t")
    if annotation_value not in ("true", "1", "t", "false", "0", "f"):
        should_auto_update = existing["metadata"].get("generation") == 1
    spec = desired["spec"] if should_auto_update else existing.get("spec")
    auto_update = "true" if should_auto_update else "false"
    if spec == existing.get("spec") and meta.annotations_of(existing).get(table.AUTOUPDATE) == auto_update:
        return None
    return _with_spec_and_autoupdate(existing, spec, auto_update)


def _with_spec_and_autoupdate(existing_obj: Object, spec: Object | None, auto_update: str) -> Object:
    annotations = {**meta.annotations_of(existing_obj), table.AUTOUPDATE: auto_update}
    return {
        **existing_obj,
        "spec": spec,
        "metadata": {**existing_obj["metadata"], "annotations": annotations},
    }


class FlowControlObjects:
    """Periodically reconciles the default FlowSchemas and PriorityLevelConfigurations."""

    def __init__(self, store: Store, write: writer.Writer, clock: Clock) -> None:
        self._store = store
        self._writer = write
        self._clock = clock

    async def ensure_defaults(self) -> None:
        """Reconciles the priority levels, and then the flow schemas that reference them."""
        await self._ensure_objects(LEVELS, table.LEVELS)
        await self._ensure_objects(SCHEMAS, table.SCHEMAS)
        await self._remove_dangling_objects(LEVELS, table.LEVELS)
        await self._remove_dangling_objects(SCHEMAS, table.SCHEMAS)

    async def _ensure_objects(self, resource: writer.ResourceId, desired_objects: Sequence[Object]) -> None:
        for obj in desired_objects:
            rule = reconcile_mandatory if meta.name_of(obj) in table.MANDATORY else reconcile_suggested
            await self._writer.create_or_update(
                resource,
                obj,
                lambda existing_obj, obj=obj, rule=rule: rule(existing_obj, obj),  # type: ignore[misc]
            )

    async def _remove_dangling_objects(
        self, resource: writer.ResourceId, desired_objects: Sequence[Object]
    ) -> None:
        """Deletes auto-updated objects that only an earlier release suggested."""
        names = {meta.name_of(obj) for obj in desired_objects}
        for entry in self._store.scan(resource.resource):
            if entry.name in names:
                continue
            if meta.annotations_of(entry.decode()).get(table.AUTOUPDATE) == "true":
                await self._writer.delete(resource, "", entry.name)

    async def run(self) -> None:
        while True:
            await self._clock.sleep(INTERVAL)
            try:
                await self.ensure_defaults()
            except (errors.StatusError, BackendUnavailable) as error:
                log.error("unable to reconcile the API Priority and Fairness objects: %s", error)
