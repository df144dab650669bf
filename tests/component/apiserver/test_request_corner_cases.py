"""Corner cases of requests in which the API server differed from upstream's."""

import base64
import json
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from control_plane.api import codec, meta
from control_plane.apiserver.registry import reset_fields
from tests.component.apiserver.running_server import Authority


@pytest.fixture
def config_map(apiserver, namespace):
    collection = f"/api/v1/namespaces/{namespace}/configmaps"
    assert apiserver.admin.post(collection, {"metadata": {"name": "a"}, "data": {"a": "b"}}).status == 201
    return f"{collection}/a"


def test_export_parameter_is_rejected(apiserver, config_map):
    assert [apiserver.admin.get(f"{config_map}?export={value}").status for value in ("true", "false")] == [
        400,
        200,
    ]


def test_invalid_continue_token_is_reported_before_the_resource_version(apiserver):
    response = apiserver.admin.get("/api/v1/configmaps?continue=invalid&resourceVersion=5")
    assert "continue key is not valid" in response.json["message"]


def test_accept_header_with_a_group_but_no_kind_is_not_acceptable(apiserver, config_map):
    assert apiserver.admin.get(config_map, Accept="application/json;g=meta.k8s.io;v=v1").status == 406


def test_empty_list_resets_managed_fields_in_an_update(apiserver, config_map):
    body = {"metadata": {"name": "a", "managedFields": []}, "data": {"a": "c"}}
    assert "managedFields" not in apiserver.admin.request("PUT", config_map, body).json["metadata"]


def test_concurrent_patches_of_one_object_all_succeed(apiserver, config_map):
    client = apiserver.new_admin()

    def patch(number):
        return client.merge_patch(config_map, {"data": {str(number): "x"}}).status

    with ThreadPoolExecutor(30) as pool:
        assert set(pool.map(patch, range(60))) == {200}
    assert len(apiserver.admin.get(config_map).json["data"]) == 61


@pytest.mark.parametrize("key", [["rsa:2048"], ["ec", "-pkeyopt", "ec_paramgen_curve:P-256"]])
def test_csr_with_a_sha1_signature_is_accepted(apiserver, key):
    command = [
        "openssl",
        "req",
        "-new",
        "-sha1",
        "-nodes",
        "-keyout",
        "/dev/null",
        "-subj",
        "/CN=a",
        "-newkey",
    ]
    request = subprocess.run([*command, *key], capture_output=True, check=True).stdout
    spec = {"request": base64.b64encode(request).decode(), "signerName": "example.org/a", "usages": ["any"]}
    path = "/apis/certificates.k8s.io/v1/certificatesigningrequests?dryRun=All"
    assert apiserver.admin.post(path, {"metadata": {"name": "a"}, "spec": spec}).status == 201


def test_duplicate_metadata_fields_of_a_custom_resource_are_reported_in_document_order():
    text = json.dumps({"apiVersion": "a.example/v1", "kind": "A"})[:-1]
    text += ', "metadata": {"name": "a", "name": "b"}, "spec": {"x": 1, "x": 2}}'
    decoded = codec.decode(
        text.encode(), meta.GroupVersionKind("a.example", "v1", "A"), check_duplicates=True
    )
    assert decoded.duplicate_fields == ("metadata.name", "spec.x")


@pytest.mark.parametrize(
    "path",
    [
        "/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas/catch-all",
        "/apis/apiregistration.k8s.io/v1/apiservices/v1.apps",
    ],
)
def test_status_subresource_does_not_change_labels(apiserver, path):
    response = apiserver.admin.merge_patch(f"{path}/status", {"metadata": {"labels": {"new": "x"}}})
    assert "new" not in response.json["metadata"].get("labels", {})


@pytest.mark.parametrize("resource", [("example.org", "widgets"), ("resource.k8s.io", "resourceclaims")])
def test_status_subresource_managed_fields_exclude_metadata(resource):
    fields = {"f:metadata": {"f:labels": {"f:a": {}}}, "f:status": {"f:a": {}}}
    assert list(reset_fields.reset_fields_filter(*resource, "status", True)(fields)) == ["f:status"]


def test_openapi_gives_int_or_string_its_format(apiserver):
    schemas = apiserver.admin.get("/openapi/v3/apis/apps/v1").json["components"]["schemas"]
    assert schemas["io.k8s.apimachinery.pkg.util.intstr.IntOrString"]["format"] == "int-or-string"


def test_admission_policy_sees_request_options_and_covers_webhook_configs(apiserver, config_map):
    base = "/apis/admissionregistration.k8s.io/v1"
    resources = ["configmaps", "namespaces", "validatingwebhookconfigurations"]
    rule = {"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["*"], "resources": resources}
    message = "request.options.apiVersion + ' ' + request.options.kind + ' ' + request.?namespace.orValue('')"
    spec = {
        "matchConstraints": {"resourceRules": [rule]},
        "matchConditions": [{"name": "dry", "expression": "request.dryRun"}],
        "validations": [{"expression": "false", "messageExpression": message}],
    }
    admin, name = apiserver.admin, {"name": "options"}
    assert admin.post(f"{base}/validatingadmissionpolicies", {"metadata": name, "spec": spec}).status == 201
    binding = {"metadata": name, "spec": {"policyName": "options", "validationActions": ["Deny"]}}
    assert admin.post(f"{base}/validatingadmissionpolicybindings", binding).status == 201

    def values_seen_by_policy(method, path, body=None, media="application/json"):
        response = admin.request(method, f"{path}?dryRun=All", body, {"Content-Type": media})
        return response.json.get("message", "").rpartition(": ")[2].split()

    assert values_seen_by_policy("POST", f"{base}/validatingwebhookconfigurations", {"metadata": name})[
        :2
    ] == [
        "meta.k8s.io/v1",
        "CreateOptions",
    ]
    assert (
        values_seen_by_policy("PATCH", config_map, {"data": {"a": "c"}}, "application/merge-patch+json")[1]
        == "UpdateOptions"
    )
    assert values_seen_by_policy("DELETE", config_map)[:2] == ["meta.k8s.io/v1", "DeleteOptions"]
    assert values_seen_by_policy("POST", "/api/v1/namespaces", {"metadata": name})[2] == "options"
    assert admin.request("DELETE", f"{base}/validatingadmissionpolicybindings/options").status == 200


def test_pod_logs_honor_insecure_skip_tls_verify_backend(apiserver, scheduled, kubelet, tmp_path):
    kubelet.context.load_cert_chain(*Authority(tmp_path, "other").issue("stranger", usage="server"))
    assert apiserver.admin.get(f"{scheduled}/log").status == 500
    assert apiserver.admin.get(f"{scheduled}/log?insecureSkipTLSVerifyBackend=true").status == 200


def test_openapi_v3_describes_the_version_endpoint(apiserver):
    url = apiserver.admin.get("/openapi/v3").json["paths"]["version"]["serverRelativeURL"]
    document = apiserver.admin.get(url).json
    assert document["paths"]["/version/"]["get"]["operationId"] == "getCodeVersion"
    assert list(document["components"]["schemas"]) == ["io.k8s.apimachinery.pkg.version.Info"]


def test_crd_status_subresource_managed_fields_keep_labels():
    fields = {"f:metadata": {"f:labels": {"f:a": {}}}, "f:spec": {"f:a": {}}}
    only_writable = reset_fields.reset_fields_filter(
        "apiextensions.k8s.io", "customresourcedefinitions", "status", True
    )
    assert list(only_writable(fields)) == ["f:metadata"]
