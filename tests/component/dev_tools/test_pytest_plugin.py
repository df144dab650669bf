"""The pytest plugin's fixtures, and suites that users could write with them."""

import shutil
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import kubernetes
import pytest

_ROOT = Path(__file__).parents[3]
_MAP = {"metadata": {"name": "a"}, "data": {"a": "b"}}


@pytest.fixture
def official_client(kubeconfig: Path) -> Iterator[Any]:
    with kubernetes.config.new_client_from_config(str(kubeconfig)) as client:
        yield client


def test_writes_outside_test_namespace_are_reverted(kube_cluster: Any) -> None:
    namespace = kube_cluster.begin("first")
    path = str(kube_cluster.write_kubeconfig(namespace, kube_cluster.kubeconfig.parent))
    with kubernetes.config.new_client_from_config(path) as client:
        core, rbac = kubernetes.client.CoreV1Api(client), kubernetes.client.RbacAuthorizationV1Api(client)
        storage = kubernetes.client.SchedulingV1Api(client)
        before = rbac.read_cluster_role("system:discovery")
        rbac.patch_cluster_role("system:discovery", {"rules": [], "metadata": {"labels": {"changed": "yes"}}})
        rbac.delete_cluster_role("view")
        rbac.create_cluster_role({"metadata": {"name": "new"}})
        storage.create_priority_class({"metadata": {"generateName": "p-"}, "value": 1})
        core.create_namespaced_config_map("default", _MAP)

        kube_cluster.end(namespace)

        after = rbac.read_cluster_role("system:discovery")
        assert (after.rules, after.metadata.labels) == (before.rules, before.metadata.labels)
        assert rbac.read_cluster_role("view").aggregation_rule
        assert "new" not in [role.metadata.name for role in rbac.list_cluster_role().items]
        assert not [
            item for item in storage.list_priority_class().items if item.metadata.name.startswith("p-")
        ]
        assert "a" not in [item.metadata.name for item in core.list_namespaced_config_map("default").items]


@pytest.mark.parametrize("_time", ["first", "second"])
def test_crds_and_finalizer_blocked_objects_are_removed_after_test(
    _time: str, official_client: Any, kube_namespace: str
) -> None:
    """Runs twice, because leftovers from the first run would break the second."""
    names = {"plural": "shelves", "singular": "shelf", "kind": "Shelf"}
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    version = {"name": "v1", "served": True, "storage": True, "schema": schema}
    spec = {"group": "example.com", "scope": "Namespaced", "names": names, "versions": [version]}
    crd = {"metadata": {"name": "shelves.example.com"}, "spec": spec}
    extensions = kubernetes.client.ApiextensionsV1Api(official_client)
    extensions.create_custom_resource_definition(crd)
    watch = kubernetes.watch.Watch()
    for event in watch.stream(extensions.list_custom_resource_definition, timeout_seconds=30):
        if any(condition.type == "Established" for condition in event["object"].status.conditions or ()):
            watch.stop()
    api = kubernetes.client.CustomObjectsApi(official_client)
    shelf = {
        "apiVersion": "example.com/v1",
        "kind": "Shelf",
        "metadata": {"name": "a", "finalizers": ["example.com/operator"]},
    }
    api.create_namespaced_custom_object("example.com", "v1", kube_namespace, "shelves", shelf)
    all_shelves = api.list_cluster_custom_object("example.com", "v1", "shelves")["items"]
    assert [item["metadata"]["namespace"] for item in all_shelves] == [kube_namespace]


def test_fault_fixture_injects_faults_for_current_test(
    official_client: Any, kube_namespace: str, kube_faults: Any
) -> None:
    core = kubernetes.client.CoreV1Api(official_client)
    order = kube_faults(refuse=409, verbs=["patch"], count=1)
    core.create_namespaced_config_map(kube_namespace, _MAP)
    with pytest.raises(kubernetes.client.ApiException, match="the object has been modified"):
        core.patch_namespaced_config_map("a", kube_namespace, _MAP)
    core.patch_namespaced_config_map("a", kube_namespace, _MAP)
    assert order.happened == 1
    with pytest.raises(ValueError, match="unknown field 'rules"):
        kube_faults(refused=409)


def test_lost_node_becomes_not_ready_after_advancing_time(
    official_client: Any, kube_cluster: Any, kube_faults: Any
) -> None:
    core = kubernetes.client.CoreV1Api(official_client)
    kube_faults.lose_node("node-1")
    kube_cluster.advance_clock("2m")
    watch = kubernetes.watch.Watch()
    for event in watch.stream(core.list_node, timeout_seconds=60):
        conditions = {condition.type: condition.status for condition in event["object"].status.conditions}
        if conditions["Ready"] == "Unknown":
            return
    pytest.fail("the node is still ready")


def _run_pytest(*arguments: str, directory: Path) -> str:
    """Runs a suite as a user would, without this project's settings."""
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", *arguments]
    result = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=200)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def test_example_kopf_operator_passes_its_tests_with_injected_faults() -> None:
    """The example operator uses kopf, and is tested with injected faults."""
    assert " 4 passed" in _run_pytest(directory=_ROOT / "examples/operator")


def test_pytest_plugin_supports_all_clients_and_shares_cluster_across_xdist(tmp_path: Path) -> None:
    shutil.copy(Path(__file__).with_name("clients.py"), tmp_path)
    output = _run_pytest("-n2", "clients.py", directory=tmp_path)
    assert " 5 passed" in output
    servers = [path.read_text() for path in tmp_path.glob("*.server")]
    assert len(servers) == 2
    assert len(set(servers)) == 1


def test_unused_pytest_plugin_imports_nothing(tmp_path: Path) -> None:
    (tmp_path / "test_plain.py").write_text(
        textwrap.dedent(
            """
            import sys

            def test_plain():
                loaded = {name for name in sys.modules if name.startswith(("kubeforge", "control_plane"))}
                assert loaded == {"kubeforge", "kubeforge.testing", "kubeforge.testing.plugin"}
            """
        )
    )
    assert "warning" not in _run_pytest("-W", "error", "-p", "no:asyncio", directory=tmp_path)
