"""Table printers for Nodes, Namespaces, Events and small core kinds.

Source: kubernetes/kubernetes pkg/printers/internalversion/printers.go.
"""

from collections.abc import Mapping
from datetime import datetime
from typing import Any, Final

from control_plane.api import conversion, meta, scheme
from control_plane.apiserver.endpoints.printers import common
from control_plane.apiserver.endpoints.printers.common import (
    Cells,
    Column,
    Printer,
    nested_int,
    nested_string,
    nested_value,
    wide_column,
)

_ROLE_PREFIX: Final = "node-role.kubernetes.io/"
_ROLE_LABEL: Final = "kubernetes.io/role"
_EVENTS_V1: Final = scheme.lookup_resource("events.k8s.io", "v1", "events")


def _node_cells(node: meta.Object, now: datetime) -> Cells:
    info = nested_value(node, "status", "nodeInfo") or {}
    return [
        meta.name_of(node), _node_status(node), _node_roles(node), common.age(node, now),
        nested_string(info, "kubeletVersion"), _node_address(node, "InternalIP"),
        _node_address(node, "ExternalIP"), nested_string(info, "osImage", default=common.UNKNOWN),
        nested_string(info, "kernelVersion", default=common.UNKNOWN),
        nested_string(info, "containerRuntimeVersion", default=common.UNKNOWN),
    ]  # fmt: skip


def _node_status(node: meta.Object) -> str:
    ready_condition = common.get_condition(node, "Ready")
    status = (
        "Unknown"
        if ready_condition is None
        else "Ready"
        if ready_condition.get("status") == "True"
        else "NotReady"
    )
    return f"{status},SchedulingDisabled" if nested_value(node, "spec", "unschedulable") else status


def _node_roles(node: meta.Object) -> str:
    roles = set()
    for key, value in meta.labels_of(node).items():
        if key.startswith(_ROLE_PREFIX) and key != _ROLE_PREFIX:
            roles.add(key.removeprefix(_ROLE_PREFIX))
        elif key == _ROLE_LABEL and value:
            roles.add(value)
    return ",".join(sorted(roles)) or common.NONE


def _node_address(node: meta.Object, type_: str) -> str:
    for address in nested_value(node, "status", "addresses") or ():
        if address.get("type") == type_:
            return nested_string(address, "address", default=common.NONE)
    return common.NONE


def _event_cells(event: meta.Object, now: datetime) -> Cells:
    if _EVENTS_V1 is not None and event.get("apiVersion") == _EVENTS_V1.api_version:
        event = conversion.to_storage_version(event, _EVENTS_V1)
    first_seen = common.time_since(event.get("firstTimestamp") or event.get("eventTime"), now)
    last_seen = common.time_since(event["lastTimestamp"], now) if event.get("lastTimestamp") else first_seen
    count = nested_int(event, "count") or 1
    series = event.get("series")
    if series is not None:
        last_seen, count = common.time_since(series.get("lastObservedTime"), now), nested_int(series, "count")
    regarding = event.get("involvedObject") or {}
    target = nested_string(regarding, "kind").lower()
    if regarding.get("name"):
        target = f"{target}/{regarding['name']}"
    return [
        last_seen, nested_string(event, "type"), nested_string(event, "reason"), target,
        nested_string(regarding, "fieldPath"), _event_source(event), nested_string(event, "message").strip(),
        first_seen, count, meta.name_of(event),
    ]  # fmt: skip


def _event_source(event: Mapping[str, Any]) -> str:
    source = event.get("source") or {}
    component = source.get("component") or event.get("reportingComponent") or ""
    host = source.get("host") or event.get("reportingInstance") or ""
    return f"{component}, {host}" if host else component


def _namespace_cells(obj: meta.Object, now: datetime) -> Cells:
    return [meta.name_of(obj), nested_string(obj, "status", "phase"), common.age(obj, now)]


def _secret_cells(obj: meta.Object, now: datetime) -> Cells:
    return [meta.name_of(obj), nested_string(obj, "type"), len(obj.get("data") or ()), common.age(obj, now)]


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
            message, error = nested_string(condition, "message"), nested_string(condition, "error")
    return [meta.name_of(obj), status, message, error]


def _resource_quota_cells(obj: meta.Object, now: datetime) -> Cells:
    hard_limits, used_amounts = (
        nested_value(obj, "status", "hard") or {},
        nested_value(obj, "status", "used") or {},
    )
    usage_by_is_limit: dict[bool, list[str]] = {True: [], False: []}
    for name in sorted(hard_limits):
        usage_by_is_limit[name.startswith("limits")].append(
            f"{name}: {used_amounts.get(name, '0')}/{hard_limits[name]}"
        )
    return [
        meta.name_of(obj),
        ", ".join(usage_by_is_limit[False]),
        ", ".join(usage_by_is_limit[True]),
        common.age(obj, now),
    ]


def _priority_class_cells(obj: meta.Object, now: datetime) -> Cells:
    policy = nested_string(obj, "preemptionPolicy")
    return [
        meta.name_of(obj),
        nested_int(obj, "value"),
        bool(obj.get("globalDefault")),
        common.age(obj, now),
        policy,
    ]


def _lease_cells(obj: meta.Object, now: datetime) -> Cells:
    return [meta.name_of(obj), nested_string(obj, "spec", "holderIdentity"), common.age(obj, now)]


def _runtime_class_cells(obj: meta.Object, now: datetime) -> Cells:
    return [meta.name_of(obj), nested_string(obj, "handler"), common.age(obj, now)]


def _crd_cells(obj: meta.Object, now: datetime) -> Cells:
    versions = sorted(
        f"{nested_string(version, 'name')}(storage)"
        if version.get("storage")
        else nested_string(version, "name")
        for version in nested_value(obj, "spec", "versions") or ()
        if version.get("served")
    )
    return [
        meta.name_of(obj), nested_string(obj, "spec", "scope"), ",".join(versions),
        nested_string(obj, "metadata", "creationTimestamp"), nested_string(obj, "spec", "group"),
        nested_string(obj, "spec", "names", "kind"),
        ",".join(nested_value(obj, "spec", "names", "shortNames") or ()),
        meta.is_condition_true(obj, "Established"),
    ]  # fmt: skip


_EVENT: Final = Printer(
    (
        Column("Last Seen", description="Time since the event was last seen."),
        Column("Type", description="Normal or Warning."),
        Column("Reason", description="A short word for the reason."),
        Column("Object", description="The object that the event is about."),
        wide_column("Subobject", "The part of the object that the event is about."),
        wide_column("Source", "The component that reports the event."),
        Column("Message", description="A human-readable description of the event."),
        wide_column("First Seen", "Time since the event was first seen."),
        wide_column("Count", "How often it happened."),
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
            wide_column("Internal-IP", "Address in the cluster."),
            wide_column("External-IP", "Address from outside."),
            wide_column("OS-Image", "The operating system."),
            wide_column("Kernel-Version", "The kernel."),
            wide_column("Container-Runtime", "The container runtime."),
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
            wide_column("Group", "The group of its objects."),
            wide_column("Kind", "Their kind."),
            wide_column("ShortNames", "Short names of the resource."),
            wide_column("Established", "Whether it is served.", "boolean"),
        ),
        _crd_cells,
        reads=(
            *("spec.scope", "spec.group", "spec.names", "status.conditions"),
            *(f"spec.versions[].{name}" for name in ("name", "served", "storage")),
        ),
    ),
    ("scheduling.k8s.io", "PriorityClass"): Printer(
        (
            common.NAME,
            common.integer_column("Value", "The priority that pods of the class get."),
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
