"""Custom resources through clients that we did not write: the official Python client and a kopf operator."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from kubernetes import client, watch
from kubernetes.client.exceptions import ApiException

from tests.component.apiserver.apiextensions import crds
from tests.component.apiserver.running_server import RunningServer
from tests.support.waiting import eventually

_OPERATOR = Path(__file__).with_name("kopf_operator.py")


def create_crd(api_client: Any, crd: dict[str, Any]) -> tuple[str, str, str]:
    """Creates a CRD, and returns its group, version and plural once it is usable."""
    extensions = client.ApiextensionsV1Api(api_client)
    extensions.create_custom_resource_definition(crd)
    name = crd["metadata"]["name"]

    def is_established() -> bool:
        conditions = extensions.read_custom_resource_definition(name).status.conditions or []
        return any(item.type == "Established" and item.status == "True" for item in conditions)

    eventually(is_established, f"{name} is not established")
    return crd["spec"]["group"], "v1", "crontabs"


def test_custom_objects_api_supports_crud_watch_and_subresources(api_client: Any) -> None:
    scale = {"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"}
    crd = crds.crd(crds.crd_version(subresources={"status": {}, "scale": scale}))
    coordinates = create_crd(api_client, crd)
    group = coordinates[0]
    api = client.CustomObjectsApi(api_client)
    scope = (group, "v1", "default", "crontabs")
    start = api.list_namespaced_custom_object(*scope)["metadata"]["resourceVersion"]
    created = api.create_namespaced_custom_object(*scope, crds.crontab("a", f"{group}/v1"))
    assert created["spec"]["image"] == "busybox"
    created["spec"]["image"] = "other"
    replaced = api.replace_namespaced_custom_object(*scope, "a", created)
    assert replaced["metadata"]["generation"] == 2
    with pytest.raises(ApiException) as caught:
        api.replace_namespaced_custom_object(*scope, "a", created)
    assert caught.value.status == 409
    assert api.patch_namespaced_custom_object(*scope, "a", {"spec": {"replicas": 2}})["spec"]["replicas"] == 2
    status = api.patch_namespaced_custom_object_status(*scope, "a", {"status": {"replicas": 2}})
    assert status["status"] == {"replicas": 2}
    assert api.get_namespaced_custom_object_scale(*scope, "a")["spec"]["replicas"] == 2
    api.delete_namespaced_custom_object(*scope, "a")
    events = []
    stream = watch.Watch().stream(
        api.list_namespaced_custom_object, *scope, resource_version=start, timeout_seconds=10
    )
    for event in stream:
        events.append((event["type"], event["object"]["spec"]["image"]))
        if event["type"] == "DELETED":
            break
    assert events == [
        ("ADDED", "busybox"), ("MODIFIED", "other"), ("MODIFIED", "other"), ("MODIFIED", "other"),
        ("DELETED", "other"),
    ]  # fmt: skip
    for name in ("b", "c"):
        api.create_namespaced_custom_object(*scope, crds.crontab(name, f"{group}/v1"))
    assert len(api.list_custom_object_for_all_namespaces(*coordinates)["items"]) == 2
    api.delete_collection_namespaced_custom_object(*scope)
    assert api.list_namespaced_custom_object(*scope)["items"] == []


def test_a_kopf_operator_runs(api_client: Any, server: RunningServer, tmp_path: Path) -> None:
    crd = crds.crd(group="kopf.example.com")
    schema = crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]
    schema["properties"]["status"] = {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
    group = create_crd(api_client, crd)[0]
    log = tmp_path / "operator.log"
    with log.open("wb") as output:
        operator = subprocess.Popen(
            [sys.executable, "-m", "kopf", "run", "--standalone", "--namespace=default", str(_OPERATOR)],
            stdout=output,
            stderr=output,
            env={"KUBECONFIG": str(server.kubeconfig()), "PATH": "/usr/bin:/bin", "HOME": str(tmp_path)},
        )
    try:
        api, core = client.CustomObjectsApi(api_client), client.CoreV1Api(api_client)
        scope = (group, "v1", "default", "crontabs")
        api.create_namespaced_custom_object(*scope, crds.crontab("job", f"{group}/v1"))

        def status() -> Any:
            obj = api.get_namespaced_custom_object(*scope, "job")
            return (obj.get("status") or {}).get("made", {}).get("image")

        def read_log() -> str:
            return log.read_text()

        assert eventually(status, read_log()) == "busybox"
        assert core.read_namespaced_config_map("job", "default").data == {"image": "busybox"}
        api.patch_namespaced_custom_object(*scope, "job", {"spec": {"image": "new"}})
        eventually(
            lambda: core.read_namespaced_config_map("job", "default").data == {"image": "new"}, "no update"
        )
        api.delete_namespaced_custom_object(*scope, "job")

        def is_deleted() -> bool:
            try:
                api.get_namespaced_custom_object(*scope, "job")
            except ApiException as error:
                return bool(error.status == 404)
            return False

        eventually(is_deleted, "the operator's finalizer was not taken off")
        eventually(lambda: "clean" in core.read_namespaced_config_map("job", "default").data, "no clean-up")
        assert operator.poll() is None, read_log()
    finally:
        operator.terminate()
        operator.wait(20)
