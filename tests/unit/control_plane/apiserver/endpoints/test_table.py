"""What `kubectl get` shows."""

from datetime import UTC, datetime
from typing import Any

import pytest

from control_plane.api import meta, scheme
from control_plane.apiserver.endpoints import table
from control_plane.apiserver.endpoints.printers import common

NOW = datetime(2026, 1, 10, 12, 0, 0, tzinfo=UTC)
HOUR_AGO = "2026-01-10T11:00:00Z"


def cells(group: str, kind: str, obj: meta.Object) -> dict[str, Any]:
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
def test_ages_get_coarser_with_time(seconds: int, shown: str) -> None:
    assert common.human_duration(seconds) == shown


def waiting(reason: str) -> meta.Object:
    return {"name": "c", "state": {"waiting": {"reason": reason}}}


def terminated(**fields: Any) -> meta.Object:
    return {"name": "c", "state": {"terminated": fields}}


RUNNING = {"name": "c", "ready": True, "state": {"running": {}}}
POD_SPEC = {"containers": [{"name": "c"}], "initContainers": [{"name": "i"}, {"name": "j"}]}


@pytest.mark.parametrize(
    ("metadata", "status", "shown"),
    [
        ({}, {"phase": "Pending"}, "Pending"),
        ({}, {"phase": "Failed", "reason": "Evicted"}, "Evicted"),
        ({}, {"phase": "Running", "containerStatuses": [RUNNING]}, "Running"),
        ({}, {"phase": "Running", "containerStatuses": [waiting("CrashLoopBackOff")]}, "CrashLoopBackOff"),
        ({}, {"phase": "Succeeded", "containerStatuses": [terminated(reason="Completed")]}, "Completed"),
        ({}, {"phase": "Failed", "containerStatuses": [terminated(exitCode=3)]}, "ExitCode:3"),
        ({}, {"phase": "Failed", "containerStatuses": [terminated(signal=9)]}, "Signal:9"),
        ({}, {"phase": "Pending", "initContainerStatuses": [waiting("PodInitializing")]}, "Init:0/2"),
        ({}, {"phase": "Pending", "initContainerStatuses": [terminated(exitCode=0), {}]}, "Init:1/2"),
        ({}, {"phase": "Pending", "initContainerStatuses": [waiting("ErrImagePull")]}, "Init:ErrImagePull"),
        (
            {},
            {"phase": "Pending", "initContainerStatuses": [terminated(exitCode=1, reason="Error")]},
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
def test_a_pods_status_sums_up_its_containers(metadata: Any, status: Any, shown: str) -> None:
    assert cells("", "Pod", {"metadata": metadata, "spec": POD_SPEC, "status": status})["Status"] == shown


def test_restarts_tell_when_the_last_one_was_and_sidecars_count_as_containers() -> None:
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
    shown = cells("", "Pod", {"spec": spec, "status": status})
    assert (shown["Ready"], shown["Restarts"], shown["Age"]) == ("2/2", "3 (5m ago)", "60m")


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
def test_kinds_print_what_matters_of_them(group: str, kind: str, obj: Any, expected: Any) -> None:
    shown = cells(group, kind, obj)
    assert {name: shown[name] for name in expected} == expected


@pytest.mark.parametrize(
    "resource", [r for r in scheme.RESOURCES if r.stored], ids=lambda r: r.group_resource
)
def test_an_object_with_nothing_but_a_name_prints(resource: scheme.Resource) -> None:
    bare = {"apiVersion": resource.api_version, "kind": resource.kind, "metadata": {"name": "x"}}
    result = table.to_table(resource, [bare], list_meta=None, now=NOW)
    assert len(result["rows"][0]["cells"]) == len(result["columnDefinitions"])
    assert "x" in result["rows"][0]["cells"]


def test_a_row_carries_what_was_asked_for() -> None:
    pods = scheme.lookup("", "v1", "pods")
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


def test_service_accounts_show_no_secrets_any_more() -> None:
    assert cells("", "ServiceAccount", {"secrets": [{"name": "s"}]}) == {"Name": "x", "Age": "60m"}


def test_only_the_default_that_counts_is_marked_and_only_in_lists() -> None:
    resource = next(one for one in scheme.RESOURCES if one.kind == "StorageClass")
    annotations = {"storageclass.kubernetes.io/is-default-class": "true"}
    classes = [
        {"metadata": {"name": name, "creationTimestamp": created, "annotations": annotations}}
        for name, created in (("old", "2025-01-01T00:00:00Z"), ("b", HOUR_AGO), ("a", HOUR_AGO))
    ]

    def names(found: list[meta.Object], list_meta: meta.Object | None) -> list[str]:
        rows = table.to_table(resource, found, list_meta=list_meta, now=NOW)["rows"]
        return [row["cells"][0] for row in rows]

    assert names(classes, {}) == ["old", "b", "a (default)"]
    assert names(classes[:1], None) == ["old"]


def test_flow_schemas_are_listed_in_the_order_in_which_they_are_tried() -> None:
    resource = next(one for one in scheme.RESOURCES if one.kind == "FlowSchema")
    schemas = [
        {"metadata": {"name": name}, "spec": {"matchingPrecedence": precedence}}
        for name, precedence in (("catch-all", 10000), ("b", 900), ("a", 900), ("exempt", 1))
    ]
    rows = table.to_table(resource, schemas, list_meta={}, now=NOW)["rows"]
    assert [row["cells"][0] for row in rows] == ["exempt", "a", "b", "catch-all"]


def test_definitions_and_device_taints_show_what_they_are_about() -> None:
    versions = [{"name": "v2", "served": True}, {"name": "v1", "served": True, "storage": True}]
    spec = {
        "scope": "Cluster",
        "group": "g.x",
        "names": {"kind": "K", "shortNames": ["k"]},
        "versions": versions,
    }
    found = cells("apiextensions.k8s.io", "CustomResourceDefinition", {"spec": spec})
    assert (found["Versions"], found["ShortNames"], found["Established"]) == ("v1(storage),v2", "k", False)
    taint = {"key": "broken", "effect": "NoExecute", "timeAdded": HOUR_AGO}
    found = cells("resource.k8s.io", "DeviceTaintRule", {"spec": {"taint": taint}})
    assert (found["Key"], found["Effect"], found["TimeAdded"]) == ("broken", "NoExecute", "60m")


def test_levels_of_priority_show_numbers_and_exempt_ones_nothing() -> None:
    queuing = {"queues": 64, "handSize": 6, "queueLengthLimit": 50}
    limited = {"nominalConcurrencyShares": 30, "limitResponse": {"type": "Queue", "queuing": queuing}}
    group = "flowcontrol.apiserver.k8s.io"
    found = cells(group, "PriorityLevelConfiguration", {"spec": {"type": "Limited", "limited": limited}})
    assert (found["NominalConcurrencyShares"], found["Queues"], found["HandSize"]) == (30, 64, 6)
    exempt = {"type": "Exempt", "exempt": {"nominalConcurrencyShares": 0, "lendablePercent": 0}}
    found = cells(group, "PriorityLevelConfiguration", {"spec": exempt})
    assert (found["NominalConcurrencyShares"], found["Queues"]) == ("<none>", "<none>")


def test_a_migration_shows_its_resource_and_how_far_it_is() -> None:
    spec = {"resource": {"group": "apps", "resource": "deployments"}}
    conditions = [{"type": "Running", "status": "False"}, {"type": "Succeeded", "status": "True"}]
    obj = {"spec": spec, "status": {"conditions": conditions}}
    found = cells("storagemigration.k8s.io", "StorageVersionMigration", obj)
    assert found == {"Name": "x", "Resource": "deployments.apps", "Status": "Succeeded"}


def test_a_claim_with_a_volume_that_is_not_bound_yet_holds_nothing() -> None:
    assert cells("", "PersistentVolumeClaim", {"spec": {"volumeName": "v"}})["Capacity"] == "0"
