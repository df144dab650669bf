"""Maintains the default API Priority and Fairness objects.

Mandatory objects are always restored. Suggested ones are restored if ``apf.kubernetes.io/autoupdate-spec`` is
true, or if it is absent and the object was never edited.

Source: kubernetes/pkg/registry/flowcontrol/{rest,ensurer}.
"""

from __future__ import annotations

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


def with_mandatory(found: Object, wanted: Object) -> Object | None:
    """Returns the corrected mandatory object, or None if it is up to date."""
    annotations = meta.annotations_of(found)
    spec, same = wanted["spec"], found.get("spec") == wanted["spec"]
    if found["metadata"]["name"] == table.EXEMPT and not same and "exempt" in spec:
        # Administrators may change the exempt level's shares.
        own = (found.get("spec") or {}).get("exempt")
        spec = {**spec, "exempt": own or spec["exempt"]}
        same = found.get("spec") == spec
    if same and annotations.get(table.AUTOUPDATE) == "true":
        return None
    return _changed(found, spec, "true")


def with_suggested(found: Object, wanted: Object) -> Object | None:
    """Returns the corrected suggested object, or None if it needs no update."""
    decided = meta.annotations_of(found).get(table.AUTOUPDATE, "").lower()
    follows = decided in ("true", "1", "t")
    if decided not in ("true", "1", "t", "false", "0", "f"):
        follows = found["metadata"].get("generation") == 1
    spec = wanted["spec"] if follows else found.get("spec")
    setting = "true" if follows else "false"
    if spec == found.get("spec") and meta.annotations_of(found).get(table.AUTOUPDATE) == setting:
        return None
    return _changed(found, spec, setting)


def _changed(found: Object, spec: Object | None, setting: str) -> Object:
    annotations = {**meta.annotations_of(found), table.AUTOUPDATE: setting}
    return {**found, "spec": spec, "metadata": {**found["metadata"], "annotations": annotations}}


class FlowControlObjects:
    """Periodically reconciles the default FlowSchemas and PriorityLevelConfigurations."""

    def __init__(self, store: Store, write: writer.Writer, clock: Clock) -> None:
        self._store = store
        self._write = write
        self._clock = clock

    async def ensure(self) -> None:
        """Reconciles the priority levels, and then the flow schemas that reference them."""
        await self._maintain(LEVELS, table.LEVELS)
        await self._maintain(SCHEMAS, table.SCHEMAS)
        await self._remove_former(LEVELS, table.LEVELS)
        await self._remove_former(SCHEMAS, table.SCHEMAS)

    async def _maintain(self, resource: writer.ResourceId, wanted: Sequence[Object]) -> None:
        for obj in wanted:
            rule = with_mandatory if meta.name_of(obj) in table.MANDATORY else with_suggested
            await self._write.ensure(resource, obj, lambda found, obj=obj, rule=rule: rule(found, obj))  # type: ignore[misc]

    async def _remove_former(self, resource: writer.ResourceId, wanted: Sequence[Object]) -> None:
        """Deletes auto-updated objects that only an earlier release suggested."""
        names = {meta.name_of(obj) for obj in wanted}
        for entry in self._store.scan(resource.resource):
            if entry.name in names:
                continue
            if meta.annotations_of(entry.decode()).get(table.AUTOUPDATE) == "true":
                await self._write.delete(resource, "", entry.name)

    async def run(self) -> None:
        while True:
            await self._clock.sleep(INTERVAL)
            try:
                await self.ensure()
            except (errors.StatusError, BackendUnavailable) as error:
                log.error("unable to reconcile the API Priority and Fairness objects: %s", error)
