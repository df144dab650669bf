"""Compares the objects before and after the components ran, and decides what is destructive. No I/O."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from control_plane.api import meta
from control_plane.apiserver.storage.interface import Entry
from control_plane.dev.rehearsal.findings import Findings, format_field_list, object_display_name

_API_SERVER: Final = "kube-apiserver"
_COPY_SPECIFIC_KEYS: Final = (
    "/registry/apiregistration.k8s.io/apiservices/",
    "/registry/configmaps/kube-system/extension-apiserver-authentication",
    "/registry/endpointslices/default/kubernetes",
    "/registry/events/",
    "/registry/leases/",
    "/registry/services/endpoints/default/kubernetes",
    "/registry/services/specs/default/kubernetes",
)
"""Keys and prefixes of objects that describe the running API server: its address, CAs and connections."""
_BOOTSTRAPPED_GROUPS: Final = ("rbac.authorization.k8s.io/", "flowcontrol.apiserver.k8s.io/")
_DERIVED_KINDS: Final = frozenset({"ControllerRevision", "EndpointSlice", "Endpoints", "IPAddress"})
"""Kinds that controllers delete and recreate in normal operation."""
_EXPIRY_CONTROLLERS: Final = frozenset(
    {
        "certificatesigningrequest-cleaner-controller",
        "podcertificaterequest-cleaner-controller",
        "token-cleaner-controller",
    }
)
_BOOKKEEPING_FIELDS: Final = frozenset(
    {"metadata.generation", "metadata.managedFields", "metadata.resourceVersion"}
)
_REVISION: Final = "deployment.kubernetes.io/revision"
_WORKLOAD_PREFIXES: Final = {
    "DaemonSet": "daemonsets",
    "Deployment": "deployments",
    "ReplicaSet": "replicasets",
    "ReplicationController": "controllers",
    "StatefulSet": "statefulsets",
}

type Entries = Mapping[str, Entry]
type Writes = Sequence[tuple[str, str]]
"""The method and component of each write to one object."""


def report_differences(
    before: Entries, after: Entries, writes: Mapping[str, Writes], findings: Findings
) -> None:
    """Reports every difference. ``writes`` is keyed by UID, and lacks those of the API server itself."""
    updates: dict[tuple[str, str], tuple[set[str], list[str]]] = defaultdict(lambda: (set(), []))
    for old, new in _changed_objects(before, after):
        obj = old or new
        object_writes = writes.get(meta.uid_of(obj)) or [("", _API_SERVER)]
        writer = object_writes[0][1]
        if old and (not new or (meta.is_deleting(new) and not meta.is_deleting(old))):
            deleted_by = next((actor for method, actor in object_writes if method == "DELETE"), writer)
            _report_deletion(old, deleted_by, before, findings)
        elif old and not (fields := _changed_fields(old, new)):
            continue
        elif writer == _API_SERVER and obj["apiVersion"].startswith(_BOOTSTRAPPED_GROUPS):
            findings.add(
                "change", "default RBAC and flow control objects would be updated", object_display_name(obj)
            )
        elif not old:
            findings.add("change", f"would be created by {writer}", object_display_name(new))
        elif _starts_rollout(old, new):
            text = "would replace all its pods, because its template no longer matches their revision"
            findings.add("destructive", text, object_display_name(old))
        else:
            writers = " and ".join(sorted({actor for _, actor in object_writes}))
            all_fields, names = updates[obj["kind"], writers]
            all_fields.update(fields)
            names.append(object_display_name(obj))
    for (_, writer), (all_fields, names) in updates.items():
        findings.add("change", f"would be updated by {writer} ({format_field_list(all_fields)})", *names)


def _changed_objects(old_entries: Entries, new_entries: Entries) -> Iterator[tuple[meta.Object, meta.Object]]:
    """Yields the old and new form of each written object. One is empty for a creation or a deletion."""
    for key in sorted(old_entries.keys() | new_entries.keys()):
        old_entry, new_entry = old_entries.get(key), new_entries.get(key)
        if old_entry and new_entry and old_entry.revision == new_entry.revision:
            continue
        if any(
            key.startswith(pattern) if pattern.endswith("/") else key == pattern
            for pattern in _COPY_SPECIFIC_KEYS
        ):
            continue
        old, new = old_entry.decode() if old_entry else {}, new_entry.decode() if new_entry else {}
        was_recreated = old and new and meta.uid_of(old) != meta.uid_of(new)
        yield old, {} if was_recreated else new


def _report_deletion(obj: meta.Object, writer: str, old_entries: Entries, findings: Findings) -> None:
    namespace = old_entries.get(f"/registry/namespaces/{meta.namespace_of(obj)}")
    if meta.is_deleting(obj) or (namespace and meta.is_deleting(namespace.decode())):
        return
    if _is_disposable(obj, writer):
        findings.add("change", f"would be cleaned up by {writer}", object_display_name(obj))
    elif _is_owner_rollout_in_progress(obj, writer, old_entries):
        text = "would be deleted by a rollout or scale-down that is already in progress"
        findings.add("change", text, object_display_name(obj))
    else:
        was_evicted = writer.endswith("eviction-controller") or writer == "kube-scheduler"
        findings.add(
            "destructive",
            f"would be {'evicted' if was_evicted else 'deleted'} by {writer}",
            object_display_name(obj),
        )


def _is_disposable(obj: meta.Object, writer: str) -> bool:
    """Whether deleting the object stops nothing and loses no data."""
    kind, status = obj["kind"], obj.get("status") or {}
    if writer in _EXPIRY_CONTROLLERS or kind in _DERIVED_KINDS:
        return True
    if kind == "Pod":
        return status.get("phase") in ("Succeeded", "Failed")
    if kind == "Job":
        conditions = status.get("conditions") or ()
        return any(item["type"] in ("Complete", "Failed") and item["status"] == "True" for item in conditions)
    if kind == "ReplicaSet":
        return writer == "deployment-controller" and not obj["spec"].get("replicas")
    return writer == _API_SERVER and obj["apiVersion"].startswith("flowcontrol.")


def _is_owner_rollout_in_progress(obj: meta.Object, writer: str, old_entries: Entries) -> bool:
    """Whether a workload controller merely continues what the cluster's own had begun."""
    if not writer.startswith(tuple(kind.lower() for kind in _WORKLOAD_PREFIXES)):
        return False
    for _ in range(2):  # A pod's ReplicaSet, and then its Deployment.
        references = meta.metadata(obj).get("ownerReferences") or ()
        owner = next((reference for reference in references if reference.get("controller")), None)
        if owner is None or owner["kind"] not in _WORKLOAD_PREFIXES:
            return False
        entry = old_entries.get(
            f"/registry/{_WORKLOAD_PREFIXES[owner['kind']]}/{meta.namespace_of(obj)}/{owner['name']}"
        )
        if entry is None:
            return False
        obj = entry.decode()
        if _is_rollout_in_progress(obj):
            return True
    return False


def _is_generation_observed(workload: meta.Object) -> bool:
    generation = meta.metadata(workload).get("generation", 0)
    return bool((workload.get("status") or {}).get("observedGeneration", 0) >= generation)


def _is_rollout_in_progress(workload: meta.Object) -> bool:
    status, desired_replicas = workload.get("status") or {}, workload["spec"].get("replicas", 0)
    if not _is_generation_observed(workload):
        return True
    if workload["kind"] == "DaemonSet":
        return bool(status.get("updatedNumberScheduled", 0) < status.get("desiredNumberScheduled", 0))
    if (
        workload["kind"] in ("Deployment", "StatefulSet")
        and status.get("updatedReplicas", 0) < desired_replicas
    ):
        return True
    return bool(status.get("replicas", 0) > desired_replicas)


def _starts_rollout(old: meta.Object, new: meta.Object) -> bool:
    """Whether a controller sees a new revision in a template that has not changed.

    No pod becomes ready in the copy, so such a rollout may stall there before it deletes any.
    """
    if (
        old["apiVersion"] != "apps/v1"
        or old["kind"] not in _WORKLOAD_PREFIXES
        or not _is_generation_observed(old)
    ):
        return False
    if (old["spec"].get("updateStrategy") or {}).get("type") == "OnDelete":
        return False
    old_status, new_status = old.get("status") or {}, new.get("status") or {}
    if old["kind"] == "Deployment":
        revision_changed = meta.annotations_of(old).get(_REVISION) != meta.annotations_of(new).get(_REVISION)
        return revision_changed and bool(old_status.get("replicas"))
    if old["kind"] == "StatefulSet":
        return old_status.get("updateRevision") != new_status.get("updateRevision") and bool(
            old_status.get("replicas")
        )
    return _outdated_daemon_pods(new_status) > _outdated_daemon_pods(old_status)


def _outdated_daemon_pods(status: meta.Object) -> int:
    return int(status.get("currentNumberScheduled", 0) - status.get("updatedNumberScheduled", 0))


def _changed_fields(old: meta.Object, new: meta.Object) -> set[str]:
    """Returns the changed fields, down to the children of metadata, spec and status."""

    def flatten_fields(obj: meta.Object) -> dict[str, Any]:
        fields = dict(obj)
        for parent in ("metadata", "spec", "status"):
            if isinstance(fields.get(parent), dict):
                fields |= {f"{parent}.{name}": child for name, child in fields.pop(parent).items()}
        return fields

    old_fields, new_fields = flatten_fields(old), flatten_fields(new)
    return {
        name
        for name in (old_fields.keys() | new_fields.keys()) - _BOOKKEEPING_FIELDS
        if (old_fields.get(name) or None) != (new_fields.get(name) or None)
    }
