"""Server-side and client-side apply by clients that we did not write: kubectl and the Python client."""

import json
from collections.abc import Callable
from typing import Any

import kubernetes
import pytest
import yaml

from tests.component.apiserver.running_server import RunningServer

type Kubectl = Callable[..., str]


def deployment_manifest(replicas: int | None = 1, image: str = "example.com/web:1", **labels: str) -> str:
    spec: dict[str, Any] = {
        "selector": {"matchLabels": {"app": "web"}},
        "template": {
            "metadata": {"labels": {"app": "web"}},
            "spec": {"containers": [{"name": "web", "image": image, "ports": [{"containerPort": 80}]}]},
        },
    }
    if replicas is not None:
        spec["replicas"] = replicas
    return json.dumps(
        {
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": {"name": "web", "labels": labels or {"app": "web"}},
            "spec": spec,
        }
    )


@pytest.fixture
def kubectl(apiserver: RunningServer, namespace: str) -> Kubectl:
    def run(*arguments: str, stdin: str = "", check: bool = True) -> str:
        return apiserver.kubectl("-n", namespace, *arguments, stdin=stdin, check=check)

    return run


def fields_by_manager(kubectl: Kubectl) -> dict[tuple[str, str], Any]:
    live = json.loads(kubectl("get", "deployment", "web", "-o", "json", "--show-managed-fields"))
    return {
        (entry["manager"], entry["operation"]): entry["fieldsV1"]
        for entry in live["metadata"]["managedFields"]
    }


def test_kubectl_server_side_apply_works_and_reports_conflicts(kubectl: Kubectl) -> None:
    apply = ("apply", "--server-side", "-f", "-")
    assert kubectl(*apply, stdin=deployment_manifest()) == "deployment.apps/web serverside-applied\n"
    assert kubectl(*apply, stdin=deployment_manifest(2)) == "deployment.apps/web serverside-applied\n"
    kubectl("scale", "deployment", "web", "--replicas=5")
    rejected = kubectl(*apply, stdin=deployment_manifest(3), check=False)
    assert (
        'Apply failed with 1 conflict: conflict with "kubectl" with subresource "scale" using apps/v1'
        in rejected
    )
    assert ".spec.replicas" in rejected
    assert "--force-conflicts" in rejected
    assert kubectl("get", "deployment", "web", "-o", "jsonpath={.spec.replicas}") == "5"
    kubectl(*apply, "--force-conflicts", stdin=deployment_manifest(3))
    assert kubectl("get", "deployment", "web", "-o", "jsonpath={.spec.replicas}") == "3"
    # Who states no replicas does not own them.
    kubectl(*apply, stdin=deployment_manifest(None))
    assert "f:replicas" not in fields_by_manager(kubectl)["kubectl", "Apply"]["f:spec"]
    unknown = kubectl(
        *apply, "--validate=ignore", stdin=deployment_manifest().replace('"spec"', '"specc"', 1), check=False
    )
    assert ".specc: field not declared in schema" in unknown


def test_kubectl_hides_managed_fields_without_show_managed_fields(kubectl: Kubectl) -> None:
    kubectl("apply", "--server-side", "-f", "-", stdin=deployment_manifest())
    assert "managedFields" not in kubectl("get", "deployment", "web", "-o", "yaml")
    printed = yaml.safe_load(kubectl("get", "deployment", "web", "-o", "yaml", "--show-managed-fields"))
    assert printed["metadata"]["managedFields"][0]["manager"] == "kubectl"


def test_client_side_apply_migrates_to_server_side_apply(kubectl: Kubectl) -> None:
    kubectl("apply", "-f", "-", stdin=deployment_manifest(1, app="web", gone="soon"))
    assert ("kubectl-client-side-apply", "Update") in fields_by_manager(kubectl)
    # The first server-side apply takes over what client-side apply had set, without a conflict.
    kubectl("apply", "--server-side", "-f", "-", stdin=deployment_manifest(2, "example.com/web:2", app="web"))
    # kubectl keeps the annotation alive under a manager of its own.
    assert set(fields_by_manager(kubectl)) == {("kubectl", "Apply"), ("kubectl-last-applied", "Apply")}
    live = json.loads(kubectl("get", "deployment", "web", "-o", "json"))
    assert live["metadata"]["labels"] == {"app": "web"}
    last = json.loads(live["metadata"]["annotations"]["kubectl.kubernetes.io/last-applied-configuration"])
    assert last["spec"]["replicas"] == 2
    # And back: the annotation has followed, so client-side apply sees what is set.
    kubectl("apply", "-f", "-", stdin=deployment_manifest(2, "example.com/web:3", app="web"))
    live = json.loads(kubectl("get", "deployment", "web", "-o", "json"))
    assert live["spec"]["template"]["spec"]["containers"][0]["image"] == "example.com/web:3"


def test_kubectl_server_side_diff_shows_changes_and_conflicts(kubectl: Kubectl) -> None:
    kubectl("apply", "--server-side", "-f", "-", stdin=deployment_manifest())
    diff = ("diff", "--server-side", "-f", "-")
    assert kubectl(*diff, stdin=deployment_manifest()) == ""
    changed = kubectl(*diff, stdin=deployment_manifest(1, "example.com/web:9"), check=False)
    assert "-      - image: example.com/web:1" in changed
    assert "+      - image: example.com/web:9" in changed
    assert kubectl("get", "deployment", "web", "-o", "jsonpath={..image}") == "example.com/web:1"


def test_kubectl_apply_prune_deletes_omitted_objects(kubectl: Kubectl) -> None:
    first, second = (
        json.dumps(
            {
                "apiVersion": "v1",
                "kind": "ConfigMap",
                "metadata": {"name": name, "labels": {"set": "s"}},
                "data": {"a": "1"},
            }
        )
        for name in ("one", "two")
    )
    list_manifest = '{"apiVersion": "v1", "kind": "List", "items": [' + first + "," + second + "]}"
    prune = ("apply", "--prune", "-l", "set=s", "--prune-allowlist=core/v1/ConfigMap", "-f", "-")
    kubectl(*prune, stdin=list_manifest)
    assert "configmap/two pruned" in kubectl(*prune, stdin=first)
    assert kubectl("get", "configmap", "-l", "set=s", "-o", "name") == "configmap/one\n"


def test_python_client_applies_patches_and_reads_managed_fields(
    apiserver: RunningServer, namespace: str
) -> None:
    settings = kubernetes.client.Configuration()
    kubernetes.config.load_kube_config(str(apiserver.kubeconfig()), client_configuration=settings)
    with kubernetes.client.ApiClient(settings) as client:
        core = kubernetes.client.CoreV1Api(client)
        body = {
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": "m"},
            "data": {"a": "1", "b": "2"},
        }
        created = core.patch_namespaced_config_map(
            "m",
            namespace,
            body,
            field_manager="python",
            force=True,
            _content_type="application/apply-patch+yaml",
        )
        (entry,) = created.metadata.managed_fields
        assert (entry.manager, entry.operation, entry.fields_v1) == (
            "python",
            "Apply",
            {"f:data": {"f:a": {}, "f:b": {}}},
        )
        patched = core.patch_namespaced_config_map(
            "m", namespace, {"data": {"b": "3"}}, field_manager="patcher"
        )
        assert [managed_field.manager for managed_field in patched.metadata.managed_fields] == [
            "python",
            "patcher",
        ]
        patched.data["c"] = "4"
        replaced = core.replace_namespaced_config_map("m", namespace, patched)
        names = {managed_field.manager for managed_field in replaced.metadata.managed_fields}
        assert names == {"python", "patcher", "OpenAPI-Generator"}
        with pytest.raises(kubernetes.client.ApiException) as rejected:
            core.patch_namespaced_config_map(
                "m", namespace, body, field_manager="python", _content_type="application/apply-patch+yaml"
            )
        assert rejected.value.status == 409
        message = json.loads(rejected.value.body)["message"]
        assert message.endswith('conflict with "patcher" using v1: .data.b')
