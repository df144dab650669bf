"""Reads what an assessment needs from the API, with one list for each kind."""

import datetime
from collections.abc import Collection

import msgspec

from control_plane.api import meta, resources
from control_plane.api.meta import Object
from control_plane.client import rest
from control_plane.lib.volume_copies import records
from kubeforge import api_lists
from kubeforge.effects.model import Ref
from kubeforge.workloads import controllers, recovery, webhooks

_WHOLE = (
    resources.NODES,
    resources.NAMESPACES,
    resources.PODS,
    resources.PERSISTENT_VOLUMES,
    resources.PERSISTENT_VOLUME_CLAIMS,
    resources.STORAGE_CLASSES,
    resources.CONTROLLER_REVISIONS,
    resources.RESOURCE_QUOTAS,
    resources.SERVICES,
    *webhooks.CONFIGURATIONS,
    resources.POD_DISRUPTION_BUDGETS,
    *controllers.CONTROLLERS.values(),
)
_NAMES_ONLY = (resources.CONFIG_MAPS, resources.SECRETS)
_WITHOUT_SPEC = (resources.STORAGE_CLASSES, resources.CONTROLLER_REVISIONS, *webhooks.CONFIGURATIONS)
_START_TIME = datetime.timedelta(minutes=2)


class Snapshot(msgspec.Struct, frozen=True):
    """The cluster's objects by kind. Of ConfigMaps and Secrets, it has only the names."""

    objects: dict[str, dict[Ref, Object]]
    losses: list[recovery.Loss] = []
    young_since: str = ""
    """Pods that were created after this time may still be starting."""

    def get(self, kind: str, namespace: str, name: str) -> Object | None:
        return self.objects[kind].get(Ref(kind, namespace, name))

    def all(self, kind: str) -> list[Object]:
        return list(self.objects[kind].values())

    def volume_of(self, claim: Object) -> Object | None:
        return self.get("PersistentVolume", "", claim["spec"].get("volumeName") or "")

    def has_ready_node(self, pod: Object) -> bool:
        return meta.is_condition_true(self.get("Node", "", pod["spec"].get("nodeName", "")) or {}, "Ready")

    def is_starting(self, pod: Object) -> bool:
        statuses = (pod.get("status") or {}).get("containerStatuses") or ()
        has_failed = controllers.is_unschedulable(pod) or any(item.get("restartCount") for item in statuses)
        is_young = pod["metadata"].get("creationTimestamp", "") > self.young_since
        return is_young and not (has_failed or controllers.is_ready(pod) or meta.is_deleting(pod))

    def is_serving(self, pod: Object) -> bool:
        return controllers.is_ready(pod) and self.has_ready_node(pod)


def detach_volumes(cluster: Snapshot, nodes: Collection[str]) -> None:
    """Let any node have the volumes that node-storage has on `nodes`, as they are about to be moved."""
    for volume in cluster.all("PersistentVolume"):
        if records.node_of(volume) in nodes:
            volume["metadata"]["labels"], volume["spec"]["nodeAffinity"] = {}, None


async def read(api: rest.Client, namespaces: Collection[str] | None = None) -> Snapshot:
    """Read the objects of some `namespaces` or of all, and those that have none.

    Raises: rest.Unavailable, api_errors.StatusError.
    """
    objects: dict[str, dict[Ref, Object]] = {}
    for resource in (*_WHOLE, *_NAMES_ONLY):
        found, is_name_only = objects.setdefault(resource.kind, {}), resource in _NAMES_ONLY
        decode = None if resource in _WITHOUT_SPEC else api_lists.without_managed_fields
        for namespace in sorted(namespaces) if resource.namespaced and namespaces is not None else ("",):
            items = api_lists.each(api, resource, namespace, metadata_only=is_name_only, decode_item=decode)
            async for item in items:
                item["metadata"].pop("managedFields", None)
                ref = Ref(resource.kind, meta.namespace_of(item), meta.name_of(item))
                found[ref] = {} if is_name_only else item
    young_since = datetime.datetime.now(datetime.UTC) - _START_TIME
    return Snapshot(objects, await recovery.read_losses(api), meta.format_time(young_since))
