"""The fields that the server sets, preserves and drops when objects are created and updated."""

from typing import Any

import pytest

from tests.component.apiserver.running_server import Answer, RunningServer, pod

ALL = {"labels": {"a": "b"}, "annotations": {"c": "d"}, "finalizers": ["e.example/f"]}


def put(server: RunningServer, path: str, body: Any) -> Answer:
    return server.admin.request("PUT", path, body)


def test_bound_pod_gets_node_topology_labels(apiserver: RunningServer, namespace: str) -> None:
    admin = apiserver.admin
    name = f"zoned-{namespace}"
    labels = {"topology.kubernetes.io/zone": "z1", "topology.kubernetes.io/region": "r1", "other": "x"}
    assert admin.post("/api/v1/nodes", {"metadata": {"name": name, "labels": labels}}).status == 201
    labeled_pod = pod("p", labels={"topology.kubernetes.io/zone": "mine"})
    assert admin.post(f"/api/v1/namespaces/{namespace}/pods", labeled_pod).status == 201
    binding = {"metadata": {"name": "p"}, "target": {"kind": "Node", "name": name}}
    assert admin.post(f"/api/v1/namespaces/{namespace}/pods/p/binding", binding).status == 201
    stored = admin.get(f"/api/v1/namespaces/{namespace}/pods/p").json
    assert stored["metadata"]["labels"] == {
        "topology.kubernetes.io/zone": "z1",
        "topology.kubernetes.io/region": "r1",
    }
    prebound_pod = pod("early")
    prebound_pod["spec"]["nodeName"] = name
    created = admin.post(f"/api/v1/namespaces/{namespace}/pods", prebound_pod).json
    assert created["metadata"]["labels"]["topology.kubernetes.io/zone"] == "z1"


def test_subresource_body_name_must_match_url(apiserver: RunningServer, namespace: str) -> None:
    base_path, other_name = f"/api/v1/namespaces/{namespace}", {"metadata": {"name": "other"}}
    binding = {**other_name, "target": {"kind": "Node", "name": "n"}}
    nameless = {"target": {"kind": "Node", "name": "n"}}
    cases = {
        "pods/p/binding": (binding, "name in URL does not match name in Binding object"),
        "pods/q/binding": (nameless, "name in URL does not match name in Binding object"),
        "pods/p/eviction": (other_name, "name in URL does not match name in Eviction object"),
        "pods/q/eviction": ({}, "name in URL does not match name in Eviction object"),
        "serviceaccounts/default/token": (
            other_name,
            'TokenRequest.authentication.k8s.io "default" is invalid: metadata.name: Invalid value: "other": '
            "must match the service account name if specified",
        ),
    }
    for path, (body, message) in cases.items():
        assert apiserver.admin.post(f"{base_path}/{path}", body).json["message"] == message


def test_external_name_service_has_no_internal_traffic_policy(
    apiserver: RunningServer, namespace: str
) -> None:
    path = f"/api/v1/namespaces/{namespace}/services"
    service = {"metadata": {"name": "s"}, "spec": {"ports": [{"port": 80}]}}
    spec = apiserver.admin.post(path, service).json["spec"]
    assert spec["internalTrafficPolicy"] == "Cluster"
    external_spec = {**spec, "type": "ExternalName", "externalName": "a.b", "clusterIP": "", "clusterIPs": []}
    response = put(apiserver, f"{path}/s", {"metadata": {"name": "s"}, "spec": external_spec})
    assert (response.status, "internalTrafficPolicy" in response.json["spec"]) == (200, False)


@pytest.mark.parametrize(
    ("source", "wanted"),
    [
        pytest.param({"dataSource": {"kind": "PersistentVolumeClaim", "name": "x"}}, True, id="claim"),
        pytest.param(
            {"dataSource": {"apiGroup": "a.example", "kind": "Thing", "name": "x"}}, False, id="odd"
        ),
        pytest.param(
            {"dataSourceRef": {"apiGroup": "a.example", "kind": "Thing", "name": "x"}}, True, id="reference"
        ),
        pytest.param(
            {"dataSourceRef": {"apiGroup": "a.example", "kind": "Thing", "name": "x", "namespace": "other"}},
            False,
            id="other-namespace",
        ),
    ],
)
def test_pvc_data_source_and_data_source_ref_are_synced_or_dropped(
    apiserver: RunningServer, namespace: str, source: dict[str, Any], wanted: bool
) -> None:
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}, **source}
    created = apiserver.admin.post(
        f"/api/v1/namespaces/{namespace}/persistentvolumeclaims", {"metadata": {"name": "c"}, "spec": spec}
    )
    assert created.status == 201, created.json
    presence = {
        created.json["spec"].get("dataSource") is not None,
        created.json["spec"].get("dataSourceRef") is not None,
    }
    assert presence == {wanted}


def test_status_update_ignores_metadata_of_resource_claim_but_not_pdb(
    apiserver: RunningServer, namespace: str
) -> None:
    admin = apiserver.admin
    path = f"/apis/resource.k8s.io/v1/namespaces/{namespace}/resourceclaims"
    request = {"name": "r", "exactly": {"deviceClassName": "gpu.example.com"}}
    claim = {"metadata": {"name": "c", **ALL}, "spec": {"devices": {"requests": [request]}}}
    assert admin.post(path, claim).status == 201
    fetched = admin.get(f"{path}/c").json
    written = {**fetched, "metadata": {"name": "c", "labels": {"x": "y"}}, "spec": {}, "status": {}}
    stored = put(apiserver, f"{path}/c/status", written).json
    for field, value in ALL.items():
        assert stored["metadata"][field] == value
    assert stored["spec"] == fetched["spec"]
    pdb_path = f"/apis/policy/v1/namespaces/{namespace}/poddisruptionbudgets"
    assert admin.post(pdb_path, {"metadata": {"name": "b"}, "spec": {"minAvailable": 1}}).status == 201
    changed = admin.merge_patch(f"{pdb_path}/b/status", {"metadata": {"labels": {"x": "y"}}}).json
    assert changed["metadata"]["labels"] == {"x": "y"}


def test_pod_qos_class_and_generation_are_set_by_server(apiserver: RunningServer, namespace: str) -> None:
    admin = apiserver.admin
    path = f"/api/v1/namespaces/{namespace}/pods"
    requested = {**pod("p"), "status": {"phase": "Running", "qosClass": "Guaranteed"}}
    created = admin.post(path, requested).json
    assert created["status"] == {"phase": "Pending", "qosClass": "BestEffort"}
    assert created["metadata"]["generation"] == 1
    labelled = admin.merge_patch(f"{path}/p", {"metadata": {"labels": {"a": "b"}}}).json
    assert labelled["metadata"]["generation"] == 1
    changed = admin.merge_patch(f"{path}/p", {"spec": {"activeDeadlineSeconds": 5}}).json
    assert changed["metadata"]["generation"] == 2
    rejected = admin.merge_patch(f"{path}/p/status", {"status": {"qosClass": "Guaranteed"}})
    assert rejected.status == 422 and "status.qosClass: Invalid value" in rejected.json["message"]


def test_health_check_node_port_follows_external_traffic_policy(
    apiserver: RunningServer, namespace: str
) -> None:
    admin = apiserver.admin
    path = f"/api/v1/namespaces/{namespace}/services"
    spec = {"type": "LoadBalancer", "externalTrafficPolicy": "Local", "ports": [{"port": 80}]}
    created = admin.post(path, {"metadata": {"name": "s"}, "spec": spec}).json["spec"]
    assert 30000 <= created["healthCheckNodePort"] <= 32767 and created["ports"][0]["nodePort"]
    rejected = admin.merge_patch(f"{path}/s", {"spec": {"healthCheckNodePort": 32001}})
    assert "spec.healthCheckNodePort: Forbidden: field is immutable" in rejected.json["message"]
    cluster = admin.merge_patch(f"{path}/s", {"spec": {"externalTrafficPolicy": "Cluster"}}).json["spec"]
    assert "healthCheckNodePort" not in cluster
    cluster_ip_spec = admin.merge_patch(f"{path}/s", {"spec": {"type": "ClusterIP"}}).json["spec"]
    assert "nodePort" not in cluster_ip_spec["ports"][0] and "externalTrafficPolicy" not in cluster_ip_spec
    assert cluster_ip_spec["clusterIP"] == created["clusterIP"]


def test_job_selector_is_generated(apiserver: RunningServer, namespace: str) -> None:
    template = {"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}}
    path = f"/apis/batch/v1/namespaces/{namespace}/jobs"
    created = apiserver.admin.post(path, {"metadata": {"name": "j"}, "spec": {"template": template}}).json
    uid = created["metadata"]["uid"]
    assert created["spec"]["selector"] == {"matchLabels": {"batch.kubernetes.io/controller-uid": uid}}
    assert created["spec"]["template"]["metadata"]["labels"]["job-name"] == "j"
    selector = {"matchLabels": {"a": "b"}}
    rejected = apiserver.admin.post(
        path, {"metadata": {"name": "k"}, "spec": {"template": template, "selector": selector}}
    )
    assert "`selector` not auto-generated" in rejected.json["message"]


def test_update_without_resource_version_is_rejected_as_upstream_does(
    apiserver: RunningServer, namespace: str
) -> None:
    admin = apiserver.admin
    name = f"{namespace}.example.com"
    driver = {"metadata": {"name": name}, "spec": {}}
    assert admin.post("/apis/storage.k8s.io/v1/csidrivers", driver).status == 201
    rejected = put(apiserver, f"/apis/storage.k8s.io/v1/csidrivers/{name}", driver)
    assert rejected.status == 422
    assert "must be specified for an update" in rejected.json["message"]
    config = {"metadata": {"name": "c"}}
    assert admin.post(f"/api/v1/namespaces/{namespace}/configmaps", config).status == 201
    assert put(apiserver, f"/api/v1/namespaces/{namespace}/configmaps/c", config).status == 200


def test_events_api_validates_more_strictly_than_core_events(
    apiserver: RunningServer, namespace: str
) -> None:
    admin = apiserver.admin
    path = f"/apis/events.k8s.io/v1/namespaces/{namespace}/events"
    regarding = {"kind": "Pod", "namespace": namespace, "name": "p"}
    event = {
        "metadata": {"name": "e"},
        "regarding": regarding,
        "eventTime": "2026-01-01T00:00:00.000000Z",
        "reportingController": "example.com/c",
        "reportingInstance": "i",
        "action": "A",
        "reason": "R",
        "type": "Normal",
        "note": "n",
    }
    rejected = admin.post(path, {**event, "eventTime": None, "deprecatedCount": 2})
    assert rejected.status == 422
    for text in ("eventTime: Required value", 'count: Invalid value: "": needs to be unset'):
        assert text in rejected.json["message"]
    assert admin.post(path, event).status == 201
    series = {"count": 2, "lastObservedTime": "2026-01-01T00:00:01.000000Z"}
    assert admin.merge_patch(f"{path}/e", {"series": series}).status == 200
    fixed = admin.merge_patch(f"{path}/e", {"note": "other"})
    assert 'message: Invalid value: "other": field is immutable' in fixed.json["message"]
    old = admin.merge_patch(f"/api/v1/namespaces/{namespace}/events/e", {"message": "other"})
    assert old.status == 200


def test_hpa_metric_requires_one_source_and_one_target(apiserver: RunningServer, namespace: str) -> None:
    target = {"type": "Utilization", "averageUtilization": 50, "averageValue": "1"}
    metric = {"type": "Resource", "resource": {"name": "cpu", "target": target}}
    scaled = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"}
    path = f"/apis/autoscaling/v2/namespaces/{namespace}/horizontalpodautoscalers"
    for metric_spec, expected in (
        (metric, "may not set both a target raw value and a target utilization"),
        (
            {**metric, "pods": {}},
            "spec.metrics[0].pods: Forbidden: must populate the given metric source only",
        ),
    ):
        spec = {"scaleTargetRef": scaled, "maxReplicas": 2, "metrics": [metric_spec]}
        response = apiserver.admin.post(path, {"metadata": {"name": "h"}, "spec": spec})
        assert (response.status, expected in response.json["message"]) == (422, True)
