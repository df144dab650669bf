"""What `kubectl get` shows."""

from datetime import UTC, datetime
from typing import Any

import pytest

from control_plane.api import meta, scheme
from control_plane.apiserver.endpoints import table
from control_plane.apiserver.endpoints.printers import common

NOW = datetime(2026, 1, 10, 12, 0, 0, tzinfo=UTC)
HOUR_AGO = "2026-01-10T11:00:00Z"


def table_cells(group: str, kind: str, obj: meta.Object) -> dict[str, Any]:
    resource = next(r for r in scheme.RESOURCES if (r.group, r.kind) == (group, kind))
    full = {"apiVersion": resource.api_version, "kind": kind, **obj}
    full["metadata"] = {"name": "x", "creationTimestamp": HOUR_AGO, **obj.get("metadata", {})}
    result = table.to_table(resource, [full], list_meta={}, now=NOW)
    names = [column["name"] for column in result["columnDefinitions"]]
    assert len(names) == len(result["rows"][0]["cells"])
    return dict(zip(names, result["rows"][0]["cells"], strict=True))


@pytest.mark.parametrize(
    ("seconds", "shown"),
    [
        (-5, "<invalid>"), (-1, "0s"), (0, "0s"), (119, "119s"), (120, "2m"), (125, "2m5s"),
        (601, "10m"),
        (3 * 3600, "3h"), (3 * 3600 + 60, "3h1m"), (9 * 3600 + 60, "9h"),
        (49 * 3600, "2d1h"), (9 * 86400, "9d"),
        (3 * 365 * 86400 + 86400, "3y1d"), (9 * 365 * 86400, "9y"),
    ],
)  # fmt: skip
def test_human_duration_gets_coarser_with_age(seconds: int, shown: str) -> None:
    assert common.human_duration(seconds) == shown


def waiting_status(reason: str) -> meta.Object:
    return {"name": "c", "state": {"waiting": {"reason": reason}}}


def terminated_status(**fields: Any) -> meta.Object:
    return {"name": "c", "state": {"terminated": fields}}


RUNNING = {"name": "c", "ready": True, "state": {"running": {}}}
POD_SPEC = {"containers": [{"name": "c"}], "initContainers": [{"name": "i"}, {"name": "j"}]}


@pytest.mark.parametrize(
    ("metadata", "status", "shown"),
    [
        ({}, {"phase": "Pending"}, "Pending"),
        ({}, {"phase": "Failed", "reason": "Evicted"}, "Evicted"),
        ({}, {"phase": "Running", "containerStatuses": [RUNNING]}, "Running"),
        (
            {},
            {"phase": "Running", "containerStatuses": [waiting_status("CrashLoopBackOff")]},
            "CrashLoopBackOff",
        ),
        (
            {},
            {"phase": "Succeeded", "containerStatuses": [terminated_status(reason="Completed")]},
            "Completed",
        ),
        ({}, {"phase": "Failed", "containerStatuses": [terminated_status(exitCode=3)]}, "ExitCode:3"),
        ({}, {"phase": "Failed", "containerStatuses": [terminated_status(signal=9)]}, "Signal:9"),
        (
            {},
            {
                "phase": "Failed",
                "containerStatuses": [
                    terminated_status(reason="Completed"),
                    terminated_status(reason="Error", exitCode=1),
                ],
            },
            "Error",
        ),
        ({}, {"phase": "Pending", "initContainerStatuses": [waiting_status("PodInitializing")]}, "Init:0/2"),
        ({}, {"phase": "Pending", "initContainerStatuses": [terminated_status(exitCode=0), {}]}, "Init:1/2"),
        (
            {},
            {"phase": "Pending", "initContainerStatuses": [waiting_status("ErrImagePull")]},
            "Init:ErrImagePull",
        ),
        (
            {},
            {"phase": "Pending", "initContainerStatuses": [terminated_status(exitCode=1, reason="Error")]},
            "Init:Error",
        ),
        (
            {},
            {"phase": "Pending", "conditions": [{"type": "PodScheduled", "reason": "SchedulingGated"}]},
            "SchedulingGated",
        ),
        ({"deletionTimestamp": HOUR_AGO}, {"phase": "Running"}, "Terminating"),
        ({"deletionTimestamp": HOUR_AGO}, {"phase": "Running", "reason": "NodeLost"}, "Unknown"),
    ],
)
def test_pod_status_column_summarizes_container_states(metadata: Any, status: Any, shown: str) -> None:
    assert (
        table_cells("", "Pod", {"metadata": metadata, "spec": POD_SPEC, "status": status})["Status"] == shown
    )


def test_pod_row_shows_last_restart_time_and_counts_sidecars() -> None:
    spec = {"containers": [{"name": "c"}], "initContainers": [{"name": "s", "restartPolicy": "Always"}]}
    restarted = {
        **RUNNING,
        "restartCount": 3,
        "lastState": {"terminated": {"finishedAt": "2026-01-10T11:55:00Z"}},
    }
    status = {
        "phase": "Running",
        "initContainerStatuses": [{"name": "s", "started": True, "ready": True, "state": {"running": {}}}],
        "containerStatuses": [restarted],
    }
    row = table_cells("", "Pod", {"spec": spec, "status": status})
    assert (row["Ready"], row["Restarts"], row["Age"]) == ("2/2", "3 (5m ago)", "60m")


@pytest.mark.parametrize(
    ("group", "kind", "obj", "expected"),
    [
        (
            "",
            "Node",
            {
                "metadata": {"labels": {"node-role.kubernetes.io/control-plane": ""}},
                "spec": {"unschedulable": True},
                "status": {"conditions": [{"type": "Ready", "status": "False"}]},
            },
            {"Status": "NotReady,SchedulingDisabled", "Roles": "control-plane", "External-IP": "<none>"},
        ),
        (
            "",
            "Service",
            {
                "spec": {
                    "type": "LoadBalancer",
                    "clusterIP": "10.0.0.1",
                    "ports": [{"port": 80, "nodePort": 30080, "protocol": "TCP"}],
                }
            },
            {"External-IP": "<pending>", "Port(s)": "80:30080/TCP", "Selector": "<none>"},
        ),
        (
            "apps",
            "Deployment",
            {
                "spec": {"replicas": 3, "selector": {"matchLabels": {"a": "b"}}},
                "status": {"readyReplicas": 1},
            },
            {"Ready": "1/3", "Up-to-date": 0, "Selector": "a=b"},
        ),
        (
            "batch",
            "Job",
            {
                "spec": {"completions": 2},
                "status": {
                    "succeeded": 1,
                    "startTime": HOUR_AGO,
                    "conditions": [{"type": "Failed", "status": "True"}],
                },
            },
            {"Status": "Failed", "Completions": "1/2", "Duration": "60m"},
        ),
        (
            "events.k8s.io",
            "Event",
            {"eventTime": HOUR_AGO, "note": " hi ", "regarding": {"kind": "Pod", "name": "p"}},
            {"Last Seen": "60m", "Object": "pod/p", "Message": "hi", "Count": 1},
        ),
        (
            "",
            "PersistentVolumeClaim",
            {
                "spec": {"volumeName": "v"},
                "status": {
                    "phase": "Bound",
                    "capacity": {"storage": "1Gi"},
                    "accessModes": ["ReadWriteOnce"],
                },
            },
            {"Status": "Bound", "Capacity": "1Gi", "Access Modes": "RWO", "VolumeMode": "<unset>"},
        ),
        (
            "certificates.k8s.io",
            "CertificateSigningRequest",
            {"status": {"conditions": [{"type": "Approved"}], "certificate": "x"}},
            {"Condition": "Approved,Issued", "RequestedDuration": "<none>"},
        ),
        (
            "discovery.k8s.io",
            "EndpointSlice",
            {"ports": [{"port": 80}], "endpoints": [{"addresses": ["1", "2"]}, {"addresses": ["3", "4"]}]},
            {"Ports": "80", "Endpoints": "1,2,3 + 1 more..."},
        ),
        ("rbac.authorization.k8s.io", "Role", {}, {"Created At": HOUR_AGO}),
    ],
)
def test_table_shows_expected_columns_per_kind(group: str, kind: str, obj: Any, expected: Any) -> None:
    row = table_cells(group, kind, obj)
    assert {name: row[name] for name in expected} == expected


@pytest.mark.parametrize(
    "resource", [r for r in scheme.RESOURCES if r.is_stored], ids=lambda r: r.group_resource
)
def test_table_prints_object_with_only_a_name(resource: scheme.Resource) -> None:
    minimal = {"apiVersion": resource.api_version, "kind": resource.kind, "metadata": {"name": "x"}}
    result = table.to_table(resource, [minimal], list_meta=None, now=NOW)
    assert len(result["rows"][0]["cells"]) == len(result["columnDefinitions"])
    assert "x" in result["rows"][0]["cells"]


def test_table_row_honors_include_object() -> None:
    pods = scheme.lookup_resource("", "v1", "pods")
    assert pods is not None
    pod = {"kind": "Pod", "metadata": {"name": "x"}, "spec": {}, "status": {"phase": "Succeeded"}}

    def row(include: str) -> meta.Object:
        result: meta.Object = table.to_table(pods, [pod], list_meta={}, include_object=include, now=NOW)[
            "rows"
        ][0]
        return result

    assert row("None")["object"] is None
    assert row("Object")["object"] == pod
    assert row("Metadata")["object"] == {
        "kind": "PartialObjectMetadata",
        "apiVersion": "meta.k8s.io/v1",
        "metadata": {"name": "x"},
    }
    assert row("None")["conditions"][0]["reason"] == "Succeeded"


def test_service_account_table_has_no_secrets_column() -> None:
    assert table_cells("", "ServiceAccount", {"secrets": [{"name": "s"}]}) == {"Name": "x", "Age": "60m"}


def test_only_effective_default_storage_class_is_marked_in_lists() -> None:
    resource = next(resource for resource in scheme.RESOURCES if resource.kind == "StorageClass")
    annotations = {"storageclass.kubernetes.io/is-default-class": "true"}
    classes = [
        {"metadata": {"name": name, "creationTimestamp": created, "annotations": annotations}}
        for name, created in (("old", "2025-01-01T00:00:00Z"), ("b", HOUR_AGO), ("a", HOUR_AGO))
    ]

    def names(items: list[meta.Object], list_meta: meta.Object | None) -> list[str]:
        rows = table.to_table(resource, items, list_meta=list_meta, now=NOW)["rows"]
        return [row["cells"][0] for row in rows]

    assert names(classes, {}) == ["old", "b", "a (default)"]
    assert names(classes[:1], None) == ["old"]


def test_flow_schemas_are_listed_in_matching_precedence_order() -> None:
    resource = next(resource for resource in scheme.RESOURCES if resource.kind == "FlowSchema")
    schemas = [
        {"metadata": {"name": name}, "spec": {"matchingPrecedence": precedence}}
        for name, precedence in (("catch-all", 10000), ("b", 900), ("a", 900), ("exempt", 1))
    ]
    rows = table.to_table(resource, schemas, list_meta={}, now=NOW)["rows"]
    assert [row["cells"][0] for row in rows] == ["exempt", "a", "b", "catch-all"]


def test_crd_and_device_taint_rule_tables_show_their_columns() -> None:
    versions = [{"name": "v2", "served": True}, {"name": "v1", "served": True, "storage": True}]
    spec = {
        "scope": "Cluster",
        "group": "g.x",
        "names": {"kind": "K", "shortNames": ["k"]},
        "versions": versions,
    }
    row = table_cells("apiextensions.k8s.io", "CustomResourceDefinition", {"spec": spec})
    assert (row["Versions"], row["ShortNames"], row["Established"]) == ("v1(storage),v2", "k", False)
    taint = {"key": "broken", "effect": "NoExecute", "timeAdded": HOUR_AGO}
    row = table_cells("resource.k8s.io", "DeviceTaintRule", {"spec": {"taint": taint}})
    assert (row["Key"], row["Effect"], row["TimeAdded"]) == ("broken", "NoExecute", "60m")


def test_priority_level_table_shows_limits_and_none_for_exempt() -> None:
    queuing = {"queues": 64, "handSize": 6, "queueLengthLimit": 50}
    limited = {"nominalConcurrencyShares": 30, "limitResponse": {"type": "Queue", "queuing": queuing}}
    group = "flowcontrol.apiserver.k8s.io"
    row = table_cells(group, "PriorityLevelConfiguration", {"spec": {"type": "Limited", "limited": limited}})
    assert (row["NominalConcurrencyShares"], row["Queues"], row["HandSize"]) == (30, 64, 6)
    exempt = {"type": "Exempt", "exempt": {"nominalConcurrencyShares": 0, "lendablePercent": 0}}
    row = table_cells(group, "PriorityLevelConfiguration", {"spec": exempt})
    assert (row["NominalConcurrencyShares"], row["Queues"]) == ("<none>", "<none>")


def test_storage_version_migration_table_shows_resource_and_status() -> None:
    spec = {"resource": {"group": "apps", "resource": "deployments"}}
    conditions = [{"type": "Running", "status": "False"}, {"type": "Succeeded", "status": "True"}]
    obj = {"spec": spec, "status": {"conditions": conditions}}
    row = table_cells("storagemigration.k8s.io", "StorageVersionMigration", obj)
    assert row == {"Name": "x", "Resource": "deployments.apps", "Status": "Succeeded"}


def test_unbound_pvc_with_volume_name_shows_zero_capacity() -> None:
    assert table_cells("", "PersistentVolumeClaim", {"spec": {"volumeName": "v"}})["Capacity"] == "0"


@pytest.mark.parametrize("kind", ["ValidatingAdmissionPolicyBinding", "MutatingAdmissionPolicyBinding"])
@pytest.mark.parametrize(
    ("reference", "shown"),
    [
        (None, "<unset>"),
        ({"name": "limits", "namespace": "team"}, "team/limits"),
        ({"name": "limits"}, "*/limits"),
        ({"selector": {"matchLabels": {"a": "b"}}}, "a=b"),
    ],
)
def test_policy_binding_shows_its_parameters(kind: str, reference: Any, shown: str) -> None:
    cells = table_cells(
        "admissionregistration.k8s.io", kind, {"spec": {"policyName": "p", "paramRef": reference}}
    )
    assert (cells["PolicyName"], cells["ParamRef"]) == ("p", shown)
