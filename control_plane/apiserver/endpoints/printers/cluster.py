"""Table printers for Nodes, Namespaces, Events and small core kinds.

Source: kubernetes/kubernetes pkg/printers/internalversion/printers.go.
"""

from collections.abc import Mapping
from datetime import datetime
from typing import Any, Final

from control_plane.api import conversion, meta, scheme
from control_plane.apiserver.endpoints.printers import common
from control_plane.apiserver.endpoints.printers.common import Cells, Column, Printer, number, part, text, wide

_ROLE_PREFIX: Final = "node-role.kubernetes.io/"
_ROLE_LABEL: Final = "kubernetes.io/role"
_EVENTS_V1: Final = scheme.lookup("events.k8s.io", "v1", "events")


def _node_cells(node: meta.Object, now: datetime) -> Cells:
    info = part(node, "status", "nodeInfo") or {}
    return [
        meta.name_of(node), _node_status(node), _node_roles(node), common.age(node, now),
        text(info, "kubeletVersion"), _node_address(node, "InternalIP"), _node_address(node, "ExternalIP"),
        text(info, "osImage", default=common.UNKNOWN), text(info, "kernelVersion", default=common.UNKNOWN),
        text(info, "containerRuntimeVersion", default=common.UNKNOWN),
    ]  # fmt: skip


def _node_status(node: meta.Object) -> str:
    ready = common.condition(node, "Ready")
    status = "Unknown" if ready is None else "Ready" if ready.get("status") == "True" else "NotReady"
    return f"{status},SchedulingDisabled" if part(node, "spec", "unschedulable") else status


def _node_roles(node: meta.Object) -> str:
    roles = set()
    for key, value in meta.labels_of(node).items():
        if key.startswith(_ROLE_PREFIX) and key != _ROLE_PREFIX:
            roles.add(key.removeprefix(_ROLE_PREFIX))
        elif key == _ROLE_LABEL and value:
            roles.add(value)
    return ",".join(sorted(roles)) or common.NONE


def _node_address(node: meta.Object, type_: str) -> str:
    for address in part(node, "status", "addresses") or ():
        if address.get("type") == type_:
            return text(address, "address", default=common.NONE)
    return common.NONE


def _event_cells(event: meta.Object, now: datetime) -> Cells:
    if _EVENTS_V1 is not None and event.get("apiVersion") == _EVENTS_V1.api_version:
        event = conversion.to_storage(event, _EVENTS_V1)
    first = common.since(event.get("firstTimestamp") or event.get("eventTime"), now)
    last = common.since(event["lastTimestamp"], now) if event.get("lastTimestamp") else first
    count = number(event, "count") or 1
    series = event.get("series")
    if series is not None:
        last, count = common.since(series.get("lastObservedTime"), now), number(series, "count")
    involved = event.get("involvedObject") or {}
    target = text(involved, "kind").lower()
    if involved.get("name"):
        target = f"{target}/{involved['name']}"
    return [
        last, text(event, "type"), text(event, "reason"), target, text(involved, "fieldPath"),
        _event_source(event), text(event, "message").strip(), first, count, meta.name_of(event),
    ]  # fmt: skip


def _event_source(event: Mapping[str, Any]) -> str:
    source = event.get("source") or {}
    component = source.get("component") or event.get("reportingComponent") or ""
    host = source.get("host") or event.get("reportingInstance") or ""
    return f"{component}, {host}" if host else component


def _namespace_cells(obj: meta.Object, now: datetime) -> Cells:
    return [meta.name_of(obj), text(obj, "status", "phase"), common.age(obj, now)]


def _secret_cells(obj: meta.Object, now: datetime) -> Cells:
    return [meta.name_of(obj), text(obj, "type"), len(obj.get("data") or ()), common.age(obj, now)]


def _config_map_cells(obj: meta.Object, now: datetime) -> Cells:
    count = len(obj.get("data") or ()) + len(obj.get("binaryData") or ())
    return [meta.name_of(obj), count, common.age(obj, now)]


def _service_account_cells(obj: meta.Object, now: datetime) -> Cells:
    return [meta.name_of(obj), common.age(obj, now)]


def _component_status_cells(obj: meta.Object, now: datetime) -> Cells:
    status, message, error = "Unknown", "", ""
    for condition in obj.get("conditions") or ():
        if condition.get("type") == "Healthy":
            status = "Healthy" if condition.get("status") == "True" else "Unhealthy"
            message, error = text(condition, "message"), text(condition, "error")
    return [meta.name_of(obj), status, message, error]


def _resource_quota_cells(obj: meta.Object, now: datetime) -> Cells:
    hard, used = part(obj, "status", "hard") or {}, part(obj, "status", "used") or {}
    shown: dict[bool, list[str]] = {True: [], False: []}
    for name in sorted(hard):
        shown[name.startswith("limits")].append(f"{name}: {used.get(name, '0')}/{hard[name]}")
    return [meta.name_of(obj), ", ".join(shown[False]), ", ".join(shown[True]), common.age(obj, now)]


def _priority_class_cells(obj: meta.Object, now: datetime) -> Cells:
    policy = text(obj, "preemptionPolicy")
    return [
        meta.name_of(obj),
        number(obj, "value"),
        bool(obj.get("globalDefault")),
        common.age(obj, now),
        policy,
    ]


def _lease_cells(obj: meta.Object, now: datetime) -> Cells:
    return [meta.name_of(obj), text(obj, "spec", "holderIdentity"), common.age(obj, now)]


def _runtime_class_cells(obj: meta.Object, now: datetime) -> Cells:
    return [meta.name_of(obj), text(obj, "handler"), common.age(obj, now)]


def _definition_cells(obj: meta.Object, now: datetime) -> Cells:
    served = sorted(
        f"{text(one, 'name')}(storage)" if one.get("storage") else text(one, "name")
        for one in part(obj, "spec", "versions") or ()
        if one.get("served")
    )
    return [
        meta.name_of(obj), text(obj, "spec", "scope"), ",".join(served),
        text(obj, "metadata", "creationTimestamp"), text(obj, "spec", "group"),
        text(obj, "spec", "names", "kind"), ",".join(part(obj, "spec", "names", "shortNames") or ()),
        meta.is_condition_true(obj, "Established"),
    ]  # fmt: skip


_EVENT: Final = Printer(
    (
        Column("Last Seen", description="Time since the event was last seen."),
        Column("Type", description="Normal or Warning."),
        Column("Reason", description="A short word for the reason."),
        Column("Object", description="The object that the event is about."),
        wide("Subobject", "The part of the object that the event is about."),
        wide("Source", "The component that reports the event."),
        Column("Message", description="A human-readable description of the event."),
        wide("First Seen", "Time since the event was first seen."),
        wide("Count", "How often it happened."),
        Column("Name", description=common.NAME.description, priority=1, format="name"),
    ),
    _event_cells,
)

PRINTERS: Final[dict[tuple[str, str], Printer]] = {
    ("", "Node"): Printer(
        (
            common.NAME,
            Column("Status", description="The status of the node"),
            Column("Roles", description="The roles of the node"),
            common.AGE,
            Column("Version", description="Version of the kubelet."),
            wide("Internal-IP", "Address in the cluster."),
            wide("External-IP", "Address from outside."),
            wide("OS-Image", "The operating system."),
            wide("Kernel-Version", "The kernel."),
            wide("Container-Runtime", "The container runtime."),
        ),
        _node_cells,
    ),
    ("", "Event"): _EVENT,
    ("events.k8s.io", "Event"): _EVENT,
    ("", "Namespace"): Printer(
        (common.NAME, Column("Status", description="The status of the namespace"), common.AGE),
        _namespace_cells,
    ),
    ("", "Secret"): Printer(
        (
            common.NAME,
            Column("Type", description="What the secret is for."),
            Column("Data", description="How many values it holds."),
            common.AGE,
        ),
        _secret_cells,
        reads=("type", "data.*"),
    ),
    ("", "ConfigMap"): Printer(
        (common.NAME, Column("Data", description="How many values it holds."), common.AGE),
        _config_map_cells,
        reads=("data.*", "binaryData.*"),
    ),
    ("", "ServiceAccount"): Printer((common.NAME, common.AGE), _service_account_cells),
    ("", "ComponentStatus"): Printer(
        (
            common.NAME,
            Column("Status", description="Status of the component conditions"),
            Column("Message", description="Message of the component conditions"),
            Column("Error", description="Error of the component conditions"),
        ),
        _component_status_cells,
    ),
    ("", "ResourceQuota"): Printer(
        (
            common.NAME,
            Column("Request", description="Used and allowed amounts of requests and object counts."),
            Column("Limit", description="Used and allowed amounts of limits."),
            common.AGE,
        ),
        _resource_quota_cells,
    ),
    ("apiextensions.k8s.io", "CustomResourceDefinition"): Printer(
        (
            common.NAME,
            Column("Scope", description="Cluster or Namespaced."),
            Column("Versions", description="The versions that are served."),
            common.CREATED_AT,
            wide("Group", "The group of its objects."),
            wide("Kind", "Their kind."),
            wide("ShortNames", "Short names of the resource."),
            wide("Established", "Whether it is served.", "boolean"),
        ),
        _definition_cells,
        reads=(
            *("spec.scope", "spec.group", "spec.names", "status.conditions"),
            *(f"spec.versions[].{name}" for name in ("name", "served", "storage")),
        ),
    ),
    ("scheduling.k8s.io", "PriorityClass"): Printer(
        (
            common.NAME,
            common.integer("Value", "The priority that pods of the class get."),
            Column("Global-Default", "boolean", "Whether pods without a class get this one."),
            common.AGE,
            Column("PreemptionPolicy", description="Whether pods of the class may preempt others."),
        ),
        _priority_class_cells,
    ),
    ("coordination.k8s.io", "Lease"): Printer(
        (common.NAME, Column("Holder", description="Who holds the lease."), common.AGE), _lease_cells
    ),
    ("node.k8s.io", "RuntimeClass"): Printer(
        (common.NAME, Column("Handler", description="The runtime's configuration."), common.AGE),
        _runtime_class_cells,
    ),
}
