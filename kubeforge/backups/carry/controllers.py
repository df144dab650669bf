"""Merges the controllers of pods: each gets the backup's spec, and keeps its status and its dependents."""

from collections.abc import Mapping
from typing import Any, Final

from control_plane.api import meta
from control_plane.api.meta import Object
from kubeforge.backups.carry import datasets
from kubeforge.workloads import controllers

REPLICA_SETS, JOBS, REVISIONS, AUTOSCALERS, STATEFUL_SETS = (
    f"/registry/{name}/"
    for name in ("replicasets", "jobs", "controllerrevisions", "horizontalpodautoscalers", "statefulsets")
)
_DEPENDENTS: Final = (REPLICA_SETS, JOBS, REVISIONS)
"""If one of these has a controller, its spec is that controller's work too."""
CONTROLLERS: Final = (
    *_DEPENDENTS,
    *(
        f"/registry/{name}/"
        for name in ("deployments", "statefulsets", "daemonsets", "cronjobs", "controllers")
    ),
)
PREFIXES: Final = (*CONTROLLERS, AUTOSCALERS)
_MAX_OWNER_DEPTH: Final = 20
_MANAGED_BY: Final = {
    "Pod": controllers.CONTROLLERS.keys() - {("apps/v1", "Deployment")},
    "ReplicaSet": {("apps/v1", "Deployment")},
    "Job": {("batch/v1", "CronJob")},
}
"""The built-in controllers that manage each kind."""
type Reference = Mapping[str, Any]


class Owners:
    """Finds out what the owner of a live object is after the restore.

    A controller that was recreated since the backup counts as the saved one if it selects the same pods.
    """

    def __init__(self, merge: datasets.Merge) -> None:
        self._merge = merge
        self._restored_uids: dict[str, str | None] = {}
        self._depth = 0
        builtin, custom = set[str](), set[tuple[str, str]]()
        for obj in merge.live.objects.values():
            for reference in meta.owner_references(obj):
                if key := datasets.builtin_owner_key(meta.namespace_of(obj), reference):
                    builtin.add(key)
                else:
                    custom.add((reference["apiVersion"].partition("/")[0], reference["name"]))

        def is_owner(key: str) -> bool:
            group = datasets.resource_of(key).partition("/")[0]
            return key in builtin or (group, key.rpartition("/")[2]) in custom

        self._custom_keys: dict[tuple[str, str, str, str], str] = {}
        for dataset in (merge.saved, merge.live):
            dataset.load(is_owner)
            for key, obj in dataset.objects.items():
                if "." in (group := datasets.resource_of(key).partition("/")[0]):
                    self._custom_keys[group, obj.get("kind", ""), *meta.key_of(obj)] = key

    def key_of(self, obj: Object, reference: Reference) -> str:
        """Return the key of an object's owner, or an empty string if there is none."""
        namespace, name = meta.namespace_of(obj), reference["name"]
        kind = reference["apiVersion"].partition("/")[0], reference["kind"]
        return (
            datasets.builtin_owner_key(namespace, reference)
            or self._custom_keys.get((*kind, namespace, name))
            or self._custom_keys.get((*kind, "", name), "")
        )

    def controller_uid(self, obj: Object) -> str | None:
        """Return the UID of a live object's controller after the restore, if it has one then."""
        reference = meta.controller_of(obj)
        if not reference or self._depth == _MAX_OWNER_DEPTH:
            return None
        self._depth += 1
        uid = self._owner_uid(obj, reference)
        self._depth -= 1
        return uid

    def restored_stateful_set(self, pod: Object) -> Object | None:
        """Return the StatefulSet that controls a live pod after the restore, if one does."""
        key = self.key_of(pod, reference) if (reference := meta.controller_of(pod)) else ""
        return self._merge.get(key) if key.startswith(STATEFUL_SETS) else None

    def _owner_uid(self, obj: Object, reference: Reference) -> str | None:
        key, uid = self.key_of(obj, reference), str(reference["uid"])
        if meta.uid_of(self._merge.live.objects.get(key, {})) == uid:
            return self.restored_uid(key)
        return uid if meta.uid_of(self._merge.saved.objects.get(key, {})) == uid else None

    def is_carried_whole(self, key: str) -> bool:
        """Return whether a live controller is the work of another one, which will go on managing it."""
        is_derived = key.startswith(_DEPENDENTS) or key not in self._merge.saved.all_keys
        return key.startswith(CONTROLLERS) and is_derived and bool(self.controller_uid(self._live(key)))

    def restored_uid(self, key: str) -> str | None:
        """Return the UID of the object that takes the place of a live one, if any does."""
        if key not in self._restored_uids:
            self._restored_uids[key] = None  # Owner references can form a cycle.
            live, saved = self._live(key), self._merge.saved.objects.get(key)
            if self.is_carried_whole(key):
                self._restored_uids[key] = meta.uid_of(live)
            elif saved and (meta.uid_of(saved) == meta.uid_of(live) or _can_adopt(saved, live)):
                self._restored_uids[key] = meta.uid_of(saved)
        return self._restored_uids[key]

    def with_restored_owners(self, obj: Object) -> Object:
        """Return a live object with references to the owners that it has after the restore."""
        references = [
            {**reference, "uid": uid}
            for reference in meta.owner_references(obj)
            if (uid := self._owner_uid(obj, reference))
        ]
        return meta.with_metadata(obj, ownerReferences=references or None)

    def workload_title(self, pod: Object, dataset: datasets.Dataset) -> str:
        """Name a pod's controller, or that of its ReplicaSet, or else the pod."""
        if not (reference := meta.controller_of(pod)):
            return f"Pod {meta.key_of(pod)}"
        if (key := self.key_of(pod, reference)).startswith(REPLICA_SETS):
            reference = meta.controller_of(dataset.objects.get(key, {})) or reference
        return f"{reference['kind']} {meta.namespace_of(pod)}/{reference['name']}"

    def _live(self, key: str) -> Object:
        return self._merge.live.objects[key]


def _can_adopt(saved: Object, live: Object) -> bool:
    # A custom resource's spec can be any value.
    saved_selector, live_selector = (
        spec.get("selector") if isinstance(spec := obj.get("spec"), dict) else None for obj in (saved, live)
    )
    return saved_selector == live_selector and not meta.is_deleting(saved)


def report_unmanaged(merge: datasets.Merge, key: str, live: Object) -> None:
    """Name a new workload that stays because of an owner reference alone, which any user can write."""
    reference = meta.controller_of(live)
    if not reference or key.startswith(REVISIONS) or meta.is_deleting(live):
        return
    is_managed = (reference["apiVersion"], reference["kind"]) in _MANAGED_BY.get(live["kind"], ())
    if not is_managed and meta.uid_of(merge.saved.objects.get(key, {})) != meta.uid_of(live):
        owner = f"{reference['kind']} {reference['name']}"
        merge.report("stays", f"{datasets.title(live)} is not in the backup, but belongs to {owner}")


def merge_controllers(merge: datasets.Merge, owners: Owners) -> set[str]:
    """Merge the controllers, and return the UIDs of those whose present pods replace their saved ones."""
    continuing: set[str] = set()
    autoscaled = {
        (target.get("kind"), meta.namespace_of(autoscaler), target.get("name"))
        for autoscaler in merge.saved.below(AUTOSCALERS).values()
        for target in [autoscaler["spec"]["scaleTargetRef"]]
    }
    for key, live in merge.live.below(*CONTROLLERS).items():
        if not (uid := owners.restored_uid(key)):
            continue
        continuing.add(uid)
        if owners.is_carried_whole(key):
            merge.put(key, owners.with_restored_owners(live))
            report_unmanaged(merge, key, live)
        elif not key.startswith(REVISIONS):
            saved = merge.saved.objects[key]
            if (saved.get("kind"), *meta.key_of(saved)) in autoscaled and live["spec"].get("replicas"):
                saved = saved | {"spec": saved["spec"] | {"replicas": live["spec"]["replicas"]}}
            merge.put(key, _with_template_generation(datasets.with_live_status(saved, live), live))
            _report_changes(merge, saved, live)
    for key, saved in merge.saved.below(REPLICA_SETS, JOBS).items():
        reference = meta.controller_of(saved)
        if key in merge.live.objects or not reference or reference["uid"] not in continuing:
            continue
        # Its controller has removed it since. A Job must not run twice, and a ReplicaSet is rolled back to.
        unused = saved | {"spec": saved["spec"] | {"replicas": 0}, "status": {"replicas": 0}}
        merge.put(key, None if key.startswith(JOBS) else unused)
    return continuing


def _with_template_generation(restored: Object, live: Object) -> Object:
    """A DaemonSet takes the pods with its template's number for current, so the number must not go back."""
    number = meta.annotations_of(live).get(controllers.TEMPLATE_GENERATION, "")
    if not (number.isascii() and number.isdecimal()):
        return restored
    is_changed = restored["spec"].get("template") != live["spec"].get("template")
    annotations = {
        **meta.annotations_of(restored),
        controllers.TEMPLATE_GENERATION: str(int(number[:18]) + is_changed),
    }
    return meta.with_metadata(restored, annotations=annotations)


def _report_changes(merge: datasets.Merge, saved: Object, live: Object) -> None:
    name, spec, live_spec = datasets.title(saved), saved["spec"], live["spec"]
    if spec.get("replicas") != live_spec.get("replicas"):
        merge.report("scales", f"{name}, from {live_spec.get('replicas')} to {spec.get('replicas')} replicas")
    if saved.get("kind") == "Job":
        if spec.get("suspend") and not live_spec.get("suspend"):
            merge.report("stops", f"{name}: it is suspended in the backup")
    elif spec.get("template") != live_spec.get("template"):
        merge.report("rolls back", f"{name}, {_rollout(saved)}")


def _rollout(controller: Object) -> str:
    spec = controller["spec"]
    strategy = (spec.get("strategy") or spec.get("updateStrategy") or {}).get("type")
    if spec.get("paused"):
        return "once you resume it"
    if strategy == "OnDelete" or controller.get("kind") in ("ReplicaSet", "ReplicationController"):
        return "as you delete its pods"
    if strategy == "Recreate":
        return "with downtime, because its strategy is Recreate"
    if controller.get("kind") == "StatefulSet" and spec.get("replicas") == 1:
        return "with downtime, because it has one replica"
    return "in a rolling update"
