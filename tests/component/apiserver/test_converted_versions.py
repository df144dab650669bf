"""Every verb responds in the requested version, also where another one is stored."""

from tests.component.apiserver.running_server import RunningServer


def test_autoscaler_is_converted_in_the_response_to_each_verb(
    apiserver: RunningServer, namespace: str
) -> None:
    admin, path = apiserver.admin, f"/apis/autoscaling/v1/namespaces/{namespace}/horizontalpodautoscalers"
    spec = {
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"},
        "minReplicas": 1,
        "maxReplicas": 3,
        "targetCPUUtilizationPercentage": 70,
    }
    # With a finalizer, the response to a deletion is the object.
    metadata = {"name": "web", "finalizers": ["example.com/keep"]}
    responses = {
        "create": admin.post(path, {"metadata": metadata, "spec": spec}).json,
        "get": admin.get(f"{path}/web").json,
        "list": admin.get(path).json["items"][0],
        "delete": admin.request("DELETE", f"{path}/web").json,
        "deletecollection": admin.request("DELETE", path).json["items"][0],
        "patch": admin.merge_patch(f"{path}/web", {"metadata": {"finalizers": None}}).json,
    }
    assert {verb: obj["spec"] for verb, obj in responses.items()} == dict.fromkeys(responses, spec)
