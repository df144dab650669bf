"""What subresources and status updates may change, and the warnings that writes get."""

from typing import Any

import pytest

from tests.component.apiserver.running_server import Answer, RunningServer, pod
from tests.support import certs

CSRS = "/apis/certificates.k8s.io/v1/certificatesigningrequests"
LABELS = {"app": "web"}
TEMPLATE = {"metadata": {"labels": LABELS}, "spec": pod("p")["spec"]}
ODD_IP = "2001:DB8::1"


def create(server: RunningServer, path: str, name: str, **fields: Any) -> Answer:
    response = server.admin.post(path, {"metadata": {"name": name}, **fields})
    assert response.status == 201, response.body
    return response


def warning_headers(response: Answer) -> str:
    assert response.status < 300, response.body
    return " ".join(response.headers.get_all("Warning") or ())


def make_csr(name: str) -> dict[str, Any]:
    request = certs.base64_pem(certs.signing_request("a"))
    return {
        "apiVersion": "certificates.k8s.io/v1",
        "kind": "CertificateSigningRequest",
        "metadata": {"name": name},
        "spec": {"request": request, "signerName": "example.com/a", "usages": ["client auth"]},
    }


@pytest.mark.parametrize("subresource", ["resize", "ephemeralcontainers", "status", "approval"])
def test_apply_to_a_subresource_does_not_create_the_object(apiserver, namespace, subresource):
    path, body = f"/api/v1/namespaces/{namespace}/pods/missing", pod("missing")
    if subresource == "approval":
        path, body = f"{CSRS}/missing", make_csr("missing")
    headers = {"Content-Type": "application/apply-patch+yaml"}
    assert (
        apiserver.admin.request("PATCH", f"{path}/{subresource}?fieldManager=a", body, headers).status == 404
    )
    assert apiserver.admin.get(path).status == 404


def test_update_does_not_create_a_pod_template(apiserver, namespace):
    body = {"metadata": {"name": "t"}, "template": TEMPLATE}
    assert (
        apiserver.admin.request("PUT", f"/api/v1/namespaces/{namespace}/podtemplates/t", body).status == 404
    )


def test_pod_conditions_keep_observed_generation_and_order(apiserver, namespace):
    pods, admin = f"/api/v1/namespaces/{namespace}/pods", apiserver.admin
    create(apiserver, pods, "p", spec=TEMPLATE["spec"])
    conditions = [{"type": "PodScheduled", "status": "False"}, {"type": "Other", "status": "True"}]
    observed = [{**condition, "observedGeneration": 1} for condition in conditions]
    admin.merge_patch(f"{pods}/p/status", {"status": {"conditions": observed}})
    admin.merge_patch(f"{pods}/p/status", {"status": {"conditions": conditions}})
    create(apiserver, f"{pods}/p/binding", "p", target={"name": "n"})
    (bound,) = admin.get(f"{pods}?fieldSelector=spec.host=n").json["items"]
    first, second = bound["status"]["conditions"]
    assert (first["type"], first["status"], second["observedGeneration"]) == ("PodScheduled", "True", 1)


def test_scheduling_gated_condition_has_last_transition_time(apiserver, namespace):
    spec = {**TEMPLATE["spec"], "schedulingGates": [{"name": "a"}]}
    gated = create(apiserver, f"/api/v1/namespaces/{namespace}/pods", "p", spec=spec).json
    assert gated["status"]["conditions"][0]["lastTransitionTime"]


def test_pod_resize_cannot_drop_resize_policy(apiserver, namespace):
    pods, (container,) = f"/api/v1/namespaces/{namespace}/pods", TEMPLATE["spec"]["containers"]
    policy = [{"resourceName": "cpu", "restartPolicy": "RestartContainer"}]
    create(apiserver, pods, "p", spec={"containers": [{**container, "resizePolicy": policy}]})
    assert (
        apiserver.admin.merge_patch(f"{pods}/p/resize", {"spec": {"containers": [container]}}).status == 422
    )


@pytest.mark.parametrize(
    "options",
    [
        {"dryRun": ["all"]},
        {"ignoreStoreReadErrorWithClusterBreakingPotential": True},
        {"propagationPolicy": "x"},
    ],
    ids=lambda options: next(iter(options)),
)
def test_eviction_with_invalid_delete_options_does_not_delete_pod(apiserver, namespace, options):
    pods = f"/api/v1/namespaces/{namespace}/pods"
    created = create(apiserver, pods, "p", spec=TEMPLATE["spec"]).json
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "p"}}
    assert apiserver.admin.post(f"{pods}/p/eviction", {**eviction, "deleteOptions": options}).status == 422
    assert apiserver.admin.get(f"{pods}/p").json == created


@pytest.mark.parametrize(
    ("metadata", "code"), [({}, 200), ({"uid": "other"}, 409), ({"labels": {"a b": ""}}, 422)]
)
def test_scale_subresource_validates_metadata(apiserver, namespace, metadata, code):
    path, selector = f"/api/v1/namespaces/{namespace}/replicationcontrollers", {"matchLabels": "a-plain-key"}
    create(apiserver, path, "rc", spec={"template": {**TEMPLATE, "metadata": {"labels": selector}}})
    scale = {"metadata": {"name": "rc", **metadata}, "spec": {"replicas": 2}}
    assert apiserver.admin.request("PUT", f"{path}/rc/scale", scale).status == code


def test_csr_can_be_approved_only_through_approval_subresource(apiserver, namespace):
    admin, path = apiserver.admin, f"{CSRS}/{namespace}"
    admin.post(CSRS, make_csr(namespace))
    approved = {"status": {"conditions": [{"type": "Approved", "status": "True"}]}}
    assert admin.merge_patch(f"{path}/status", approved).status == 422
    assert (
        admin.merge_patch(f"{path}/approval", {**approved, "metadata": {"labels": {"a b": ""}}}).status == 422
    )
    assert admin.merge_patch(f"{path}/approval", approved).status == 200
    assert admin.merge_patch(f"{path}/status", {"status": {"conditions": []}}).status == 422


@pytest.mark.parametrize(
    ("before", "options", "after"),
    [
        ([], {"propagationPolicy": "Foreground"}, ["foregroundDeletion"]),
        ([], {"orphanDependents": False}, ["foregroundDeletion"]),
        (["orphan"], {"propagationPolicy": "Background"}, None),
        (["orphan"], {}, ["orphan"]),
    ],
)
def test_deleting_a_namespace_follows_the_propagation_policy(apiserver, namespace, before, options, after):
    path = f"/api/v1/namespaces/{namespace}"
    apiserver.admin.merge_patch(path, {"metadata": {"finalizers": before}})
    assert apiserver.admin.request("DELETE", path, options).json["metadata"].get("finalizers") == after


def test_finalizing_a_namespace_validates_its_metadata(apiserver, namespace):
    body = {"metadata": {"name": namespace, "labels": {"a b": ""}}}
    assert apiserver.admin.request("PUT", f"/api/v1/namespaces/{namespace}/finalize", body).status == 422


@pytest.mark.parametrize(
    "path",
    [
        "/apis/apiregistration.k8s.io/v1/apiservices/v1.apps",
        "/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas/exempt",
    ],
)
def test_api_service_and_flow_schema_status_updates_ignore_label_changes(apiserver, path):
    updated = apiserver.admin.merge_patch(f"{path}/status?dryRun=All", {"metadata": {"labels": LABELS}}).json
    assert "app" not in updated["metadata"].get("labels", {})


def test_deallocating_a_resource_claim_drops_the_status_of_its_devices(apiserver, namespace):
    path = f"/apis/resource.k8s.io/v1/namespaces/{namespace}/resourceclaims"
    create(
        apiserver,
        path,
        "c",
        spec={"devices": {"requests": [{"name": "r", "exactly": {"deviceClassName": "a"}}]}},
    )
    device = {"driver": "example.com", "pool": "p", "device": "d"}
    status = {"allocation": {"devices": {"results": [{"request": "r", **device}]}}, "devices": [device]}
    assert apiserver.admin.merge_patch(f"{path}/c/status", {"status": status}).status == 200
    assert (
        apiserver.admin.merge_patch(f"{path}/c/status", {"status": {"allocation": None}}).json["status"] == {}
    )


def test_changing_device_taint_effect_resets_time_added(apiserver, namespace):
    path, long_ago = "/apis/resource.k8s.io/v1/devicetaintrules", "2020-01-01T00:00:00Z"
    create(apiserver, path, namespace, spec={"taint": {"key": "a", "effect": "None", "timeAdded": long_ago}})
    updated = apiserver.admin.merge_patch(f"{path}/{namespace}", {"spec": {"taint": {"effect": "NoExecute"}}})
    assert updated.json["spec"]["taint"]["timeAdded"] > long_ago
    assert apiserver.admin.request("DELETE", f"{path}/{namespace}").json["kind"] == "Status"


@pytest.mark.parametrize(
    ("reference", "code"), [({}, 400), ({"kind": "Secret"}, 400), ({"kind": "Secret", "name": "s"}, 201)]
)
def test_token_request_binds_object_by_kind_and_name(apiserver, namespace, reference, code):
    base = f"/api/v1/namespaces/{namespace}"
    create(apiserver, f"{base}/secrets", "s")
    create(apiserver, f"{base}/serviceaccounts", "a")
    assert (
        apiserver.admin.post(
            f"{base}/serviceaccounts/a/token", {"spec": {"boundObjectRef": reference}}
        ).status
        == code
    )


def test_service_type_change_to_external_name_drops_only_unchanged_cluster_ips(apiserver, namespace):
    path = f"/api/v1/namespaces/{namespace}/services"
    address = create(apiserver, path, "s", spec={"ports": [{"port": 80}]}).json["spec"]["clusterIP"]
    external = {"type": "ExternalName", "externalName": "example.com", "clusterIP": address}
    assert (
        apiserver.admin.merge_patch(
            f"{path}/s", {"spec": {**external, "clusterIPs": [address, "fd00::1"]}}
        ).status
        == 422
    )
    assert (
        apiserver.admin.request("PUT", f"{path}/s", {"metadata": {"name": "s"}, "spec": external}).status
        == 200
    )


def test_non_canonical_ip_addresses_get_warnings(apiserver, namespace):
    base, patch = f"/api/v1/namespaces/{namespace}", apiserver.admin.merge_patch
    subsets = [{"notReadyAddresses": [{"ip": ODD_IP}]}]
    assert "subsets[0].notReadyAddresses[0].ip" in warning_headers(
        create(apiserver, f"{base}/endpoints", "e", subsets=subsets)
    )
    create(apiserver, f"{base}/pods", "p", spec=TEMPLATE["spec"])
    status = {"podIP": ODD_IP, "podIPs": [{"ip": ODD_IP}]}
    assert "status.podIPs[0].ip" in warning_headers(patch(f"{base}/pods/p/status", {"status": status}))
    create(apiserver, f"{base}/services", "s", spec={"type": "LoadBalancer", "ports": [{"port": 80}]})
    status = {"loadBalancer": {"ingress": [{"ip": ODD_IP}]}}
    assert "status.loadBalancer.ingress[0]" in warning_headers(
        patch(f"{base}/services/s/status", {"status": status})
    )


def test_resource_quota_with_requests_above_limits_gets_warning(apiserver, namespace):
    path, hard = f"/api/v1/namespaces/{namespace}/resourcequotas", {"cpu": "2", "limits.cpu": "1"}
    assert "cpu (2) should be less than limits.cpu (1)" in warning_headers(
        create(apiserver, path, "q", spec={"hard": hard})
    )


def test_deleting_jobs_without_a_propagation_policy_gets_a_warning(apiserver, namespace):
    path = f"/apis/batch/v1/namespaces/{namespace}/jobs"
    create(apiserver, path, "j", spec={"template": {"spec": {**TEMPLATE["spec"], "restartPolicy": "Never"}}})
    assert "child pods are preserved" in warning_headers(
        apiserver.admin.request("DELETE", f"{path}/j?dryRun=All")
    )
    assert not warning_headers(apiserver.admin.request("DELETE", f"{path}?propagationPolicy=Background"))


def test_ingress_with_class_name_and_class_annotation_gets_no_warning(apiserver, namespace):
    metadata = {"name": "i", "annotations": {"kubernetes.io/ingress.class": "a"}}
    spec = {"ingressClassName": "a", "defaultBackend": {"service": {"name": "s", "port": {"number": 80}}}}
    path = f"/apis/networking.k8s.io/v1/namespaces/{namespace}/ingresses"
    assert not warning_headers(apiserver.admin.post(path, {"metadata": metadata, "spec": spec}))
