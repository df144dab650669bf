"""Add-on templates render, and differences become a merge patch."""

import base64
import json
from pathlib import Path
from typing import Any

import msgspec
import pytest

from kubeforge import resources
from kubeforge.config import cloud, monitoring, node_storage, providers, schema
from kubeforge.config.images import CsiImages, ImageSettings
from kubeforge.inventory import load
from kubeforge.objects import csi, manifests, node_labeling
from kubeforge.pki import bootstrap_tokens

INVENTORY = load.load(Path(__file__).parents[4] / "inventories" / "local.yml")
FOLDER = resources.path("templates/addons")


ENCRYPTION = {
    *(f"{kind} kubeforge:encryption" for kind in ("ClusterRole", "ClusterRoleBinding")),
    *(f"ValidatingAdmissionPolicy{end} kubeforge-encryption" for end in ("", "Binding")),
}
COREDNS = {
    *(f"{kind} system:coredns" for kind in ("ClusterRole", "ClusterRoleBinding")),
    *(
        f"{kind} kube-system/coredns"
        for kind in ("ServiceAccount", "ConfigMap", "PodDisruptionBudget", "Deployment")
    ),
}
MONITORING = {
    "ClusterRoleBinding kubeforge:metrics-relay",
    *(
        f"{kind} kube-system/kubeforge-{job}"
        for kind in ("Service", "Endpoints")
        for job in monitoring.DIRECT_PORTS | monitoring.RELAYED_PORTS
    ),
}
EXTERNAL_IPS = {f"ValidatingAdmissionPolicy{end} kubeforge-external-ips" for end in ("", "Binding")}
OFF_BY_DEFAULT = MONITORING | ENCRYPTION | COREDNS | EXTERNAL_IPS | {"IngressClass kubeforge-nginx"}
"""These objects are removed from a cluster that once had the feature."""


def test_every_addon_template_renders_to_known_resource_kinds() -> None:
    token = "abcdef.0123456789abcdef"
    values = manifests.template_values(INVENTORY, b"CA", token, "2026-01-02T00:00:00Z", {"w2", "w1"})
    objects = {manifests.display_name(obj): obj for obj in manifests.render(FOLDER, values)}
    assert all((obj["apiVersion"], obj["kind"]) in manifests.RESOURCES for obj in objects.values())
    (first_id, first_secret), (second_id, _) = (
        bootstrap_tokens.token_for_node(token, name).split(".") for name in ("w1", "w2")
    )
    secret = objects[f"Secret kube-system/bootstrap-token-{first_id}"]
    assert base64.b64decode(secret["data"]["token-secret"]).decode() == first_secret
    record = objects["ConfigMap kube-system/kubeforge-machines"]["data"]
    assert json.loads(record["joining"]) == {first_id: ["w1"], second_id: ["w2"]}
    assert objects["Service kube-system/kube-dns"]["spec"]["clusterIP"] == "10.96.0.10"


def test_no_bootstrap_token_secret_is_rendered_without_token() -> None:
    objects = manifests.render(FOLDER, manifests.template_values(INVENTORY, b"CA", "", ""))
    assert "Secret" not in {obj["kind"] for obj in objects}


@pytest.mark.parametrize("provider", providers.CLOUDS)
def test_each_cloud_has_csi_driver_with_default_storage_class(provider: str) -> None:
    settings = schema.ClusterSettings(
        name="prod",
        provider=provider,
        images=ImageSettings(csi=CsiImages(attacher="own/attacher:1")),
    )
    inventory = msgspec.structs.replace(INVENTORY, settings=settings)
    rendered = manifests.render(FOLDER, manifests.template_values(inventory, b"CA", "", ""))
    objects = {manifests.display_name(obj): obj for obj in rendered}
    (storage_class,) = (obj for obj in objects.values() if obj["kind"] == "StorageClass")
    assert storage_class["provisioner"].endswith((".com", ".io")) and storage_class["allowVolumeExpansion"]
    assert storage_class["metadata"]["annotations"] == {"storageclass.kubernetes.io/is-default-class": "true"}
    (controller,) = (obj for obj in objects.values() if obj["kind"] == "Deployment")
    containers = controller["spec"]["template"]["spec"]["containers"]
    images = {container["name"]: container["image"] for container in containers}
    assert images["csi-attacher"] == "own/attacher:1"
    assert images["csi-provisioner"].startswith("registry.k8s.io/")
    for obj in objects.values():
        assert (obj["apiVersion"], obj["kind"]) in manifests.RESOURCES
        # Every mount has its volume.
        pod = obj.get("spec", {}).get("template", {}).get("spec", {"containers": [], "volumes": []})
        mounted = {mount["name"] for container in pod["containers"] for mount in container["volumeMounts"]}
        assert mounted == {volume["name"] for volume in pod["volumes"]}


@pytest.mark.parametrize(
    ("pools", "classes"),
    [
        pytest.param([{}], {"persistent-disk": "true"}, id="ordinary"),
        pytest.param([{"architecture": "aarch64"}], {"hyperdisk": "true"}, id="arm"),
        pytest.param([{"size": "n4-standard-2"}], {"hyperdisk": "true"}, id="new-series"),
        pytest.param(
            [{}, {"architecture": "aarch64"}], {"persistent-disk": "true", "hyperdisk": "false"}, id="both"
        ),
    ],
)
def test_gcp_storage_classes_match_disk_types_of_machines(
    pools: list[dict[str, Any]], classes: dict[str, str]
) -> None:
    node_pools = tuple(cloud.NodePool(name=f"p{number}", **pool) for number, pool in enumerate(pools))
    settings = schema.ClusterSettings(provider="gcp", cloud=cloud.CloudSettings(pools=node_pools))
    inventory = msgspec.structs.replace(INVENTORY, settings=settings)
    objects = manifests.render(FOLDER, manifests.template_values(inventory, b"CA", "", ""))
    assert {
        obj["metadata"]["name"]: obj["metadata"]["annotations"]["storageclass.kubernetes.io/is-default-class"]
        for obj in objects
        if obj["kind"] == "StorageClass"
    } == classes


@pytest.mark.parametrize(("provider", "flag"), [("aws", "--extra-tags"), ("gcp", "--extra-labels")])
def test_csi_driver_tags_disks_with_cluster_tags(provider: str, flag: str) -> None:
    tags = {"team": "one", "cost": "7"}
    driver = csi.cloud_driver(schema.ClusterSettings(provider=provider, cloud=cloud.CloudSettings(tags=tags)))
    assert driver is not None and driver.controller_arguments[-1] == f"{flag}=team=one,cost=7"


@pytest.mark.parametrize("outside", ["", "kubeforge.io/outside-cloud"])
@pytest.mark.parametrize("provider", providers.CLOUDS)
def test_azure_csi_node_plugin_has_node_affinity_for_zone_label(provider: str, outside: str) -> None:
    inventory = msgspec.structs.replace(INVENTORY, settings=schema.ClusterSettings(provider=provider))
    objects = manifests.render(
        FOLDER, {**manifests.template_values(inventory, b"CA", "", ""), "outside": outside}
    )
    (pod,) = (obj["spec"]["template"]["spec"] for obj in objects if obj["kind"] == "DaemonSet")
    expected = [{"key": outside, "operator": "DoesNotExist"}] if outside else []
    if provider == "azure":
        expected.append({"key": "topology.kubernetes.io/zone", "operator": "Exists"})
    required = {
        "requiredDuringSchedulingIgnoredDuringExecution": {
            "nodeSelectorTerms": [{"matchExpressions": expected}]
        }
    }
    assert pod.get("affinity") == ({"nodeAffinity": required} if expected else None)


def test_azure_disk_tags_come_from_storage_class() -> None:
    def parameters(**tags: str) -> dict[str, str]:
        settings = schema.ClusterSettings(provider="azure", cloud=cloud.CloudSettings(tags=tags))
        inventory = msgspec.structs.replace(INVENTORY, settings=settings)
        objects = manifests.render(FOLDER, manifests.template_values(inventory, b"CA", "", ""))
        return next(obj["parameters"] for obj in objects if obj["kind"] == "StorageClass")

    assert parameters() == {"skuName": "StandardSSD_LRS"}
    assert parameters(team="one", cost='7"') == {"skuName": "StandardSSD_LRS", "tags": 'team=one,cost=7"'}


def test_objects_of_disabled_addon_are_pruned() -> None:
    def values(provider: str, **switches: bool) -> dict[str, Any]:
        settings = schema.ClusterSettings(
            provider=provider,
            cloud=cloud.CloudSettings(csi=switches.get("csi", True)),
            metrics_server=switches.get("metrics_server", True),
            hardening="baseline",
        )
        return manifests.template_values(msgspec.structs.replace(INVENTORY, settings=settings), b"CA", "", "")

    def pruned_titles(provider: str, **switches: bool) -> set[str]:
        objs = manifests.disabled_addon_objects(FOLDER, values(provider, **switches))
        assert all(manifests.is_managed_by_kubeforge(obj) for obj in objs)
        return {manifests.display_name(obj) for obj in objs} - OFF_BY_DEFAULT

    assert pruned_titles("aws") == pruned_titles("local") == pruned_titles("local", csi=False) == set()
    driver = pruned_titles("aws", csi=False)
    assert "CSIDriver ebs.csi.aws.com" in driver and "StorageClass ebs" in driver
    assert not driver & {
        manifests.display_name(obj) for obj in manifests.render(FOLDER, values("aws", csi=False))
    }
    assert pruned_titles("aws", csi=False, metrics_server=False) == driver | pruned_titles(
        "local", metrics_server=False
    )


def test_hardening_sets_pod_security_level_of_new_namespaces() -> None:
    def policy(hardening: str) -> tuple[list[str], set[str]]:
        settings = schema.ClusterSettings(hardening=hardening)  # type: ignore[arg-type]
        values = manifests.template_values(
            msgspec.structs.replace(INVENTORY, settings=settings), b"CA", "", ""
        )
        policies = [
            obj for obj in manifests.render(FOLDER, values) if obj["kind"] == "MutatingAdmissionPolicy"
        ]
        texts = [obj["spec"]["mutations"][0]["applyConfiguration"]["expression"] for obj in policies]
        return texts, {
            manifests.display_name(obj) for obj in manifests.disabled_addon_objects(FOLDER, values)
        } - OFF_BY_DEFAULT

    (text,), pruned = policy("restricted")
    assert '"pod-security.kubernetes.io/enforce": "restricted"' in text and not pruned
    policy_titles = {f"MutatingAdmissionPolicy{end} kubeforge-pod-security" for end in ("", "Binding")}
    assert policy("standard") == policy("") == ([], policy_titles)


@pytest.mark.parametrize(
    ("wanted", "actual", "patch"),
    [
        pytest.param({"a": 1}, {"a": 1, "b": 2}, None, id="more-is-fine"),
        pytest.param({"a": {"b": 1}}, {"a": {"b": 2, "c": 3}}, {"a": {"b": 1}}, id="only-what-differs"),
        pytest.param({"a": [{"n": 1}]}, {"a": [{"n": 1, "default": True}]}, None, id="defaulted-item"),
        pytest.param({"a": [1, 2]}, {"a": [1]}, {"a": [1, 2]}, id="list-whole"),
        pytest.param({"a": {"b": 1}}, {}, {"a": {"b": 1}}, id="missing"),
    ],
)
def test_merge_patch_contains_only_differences(wanted: Any, actual: Any, patch: Any) -> None:
    assert manifests.merge_patch(wanted, actual) == patch


def test_control_plane_nodes_get_role_label_and_workers_do_not() -> None:
    assert "node-role.kubernetes.io/control-plane" in node_labeling.node_labels(
        INVENTORY, INVENTORY.control_plane[0]
    )
    assert node_labeling.node_labels(INVENTORY, INVENTORY.workers[0]) == {}


def _storage_template_values(provider: str = "local", *classes: str, **overrides: Any) -> dict[str, Any]:
    """The values of a cluster that has these default classes already."""
    settings = schema.ClusterSettings(
        provider=provider,  # type: ignore[arg-type]
        node_storage=node_storage.NodeStorageSettings(**overrides),
        hardening="baseline",
    )
    annotations = {"storageclass.kubernetes.io/is-default-class": "true"}
    existing = [{"metadata": {"name": name, "annotations": annotations}} for name in classes]
    return manifests.template_values(
        msgspec.structs.replace(INVENTORY, settings=settings),
        b"CA",
        "",
        "",
        has_default_class=manifests.has_default_storage_class(existing),
    )


@pytest.mark.parametrize(
    ("values", "default"),
    [
        pytest.param(_storage_template_values(), "true", id="a-new-cluster"),
        pytest.param(_storage_template_values("none", "node-storage"), "true", id="ours-is-it-already"),
        pytest.param(_storage_template_values("none", "node-storage", "longhorn"), "false", id="another-one"),
        pytest.param(_storage_template_values(default=False), "false", id="the-setting"),
        pytest.param(_storage_template_values("aws", enabled=True), "false", id="the-clouds-own"),
        pytest.param(_storage_template_values("aws"), None, id="not-in-a-cloud"),
        pytest.param(_storage_template_values(enabled=False), None, id="not-wanted"),
    ],
)
def test_node_storage_class_is_default_unless_another_default_exists(
    values: dict[str, Any], default: str | None
) -> None:
    objects = {manifests.display_name(obj): obj for obj in manifests.render(FOLDER, values)}
    storage_class = objects.get("StorageClass node-storage")
    annotations = storage_class["metadata"]["annotations"] if storage_class else {}
    assert annotations.get("storageclass.kubernetes.io/is-default-class") == default
    assert all((obj["apiVersion"], obj["kind"]) in manifests.RESOURCES for obj in objects.values())


def test_disabled_node_storage_prunes_its_objects_but_not_crds() -> None:
    pruned = {
        manifests.display_name(obj)
        for obj in manifests.disabled_addon_objects(FOLDER, _storage_template_values(enabled=False))
    }
    assert {"StorageClass node-storage", "CSIDriver node-storage.kubeforge.io"} <= pruned
    # With these the snapshots of all drivers would go.
    assert not any(name.startswith("CustomResourceDefinition") for name in pruned)
    assert {
        manifests.display_name(obj)
        for obj in manifests.disabled_addon_objects(FOLDER, _storage_template_values("aws"))
    } == OFF_BY_DEFAULT


@pytest.mark.parametrize("provider", providers.CLOUDS)
def test_csi_containers_are_limited_and_only_the_node_plugin_is_privileged(provider: str) -> None:
    inventory = msgspec.structs.replace(INVENTORY, settings=schema.ClusterSettings(provider=provider))
    objects = manifests.render(FOLDER, manifests.template_values(inventory, b"CA", "", ""))
    workloads = {obj["kind"]: obj["spec"] for obj in objects if obj["kind"] in ("Deployment", "DaemonSet")}
    accounts = {obj["metadata"]["name"] for obj in objects if obj["kind"] == "ServiceAccount"}
    confined = {"allowPrivilegeEscalation": False}
    for kind, driver_context in (("Deployment", confined), ("DaemonSet", {"privileged": True})):
        template = workloads[kind]["template"]
        assert workloads[kind]["selector"]["matchLabels"] == template["metadata"]["labels"]
        pod = template["spec"]
        assert pod["serviceAccountName"] in accounts and pod["priorityClassName"].endswith("-critical")
        assert (pod["hostNetwork"], pod["dnsPolicy"]) == (True, "Default"), (
            "it must work before the pod network"
        )
        driver, *sidecars = pod["containers"]
        assert driver["securityContext"] == driver_context
        assert driver["livenessProbe"]["httpGet"]["port"] == driver["ports"][0]["name"]
        for sidecar in sidecars:
            assert sidecar["securityContext"] == confined | {"readOnlyRootFilesystem": True}
            assert "--csi-address=/csi/csi.sock" in sidecar["args"]
        for container in pod["containers"]:
            assert container["image"] and container["resources"]["limits"]["memory"]
            assert {"name": "socket", "mountPath": "/csi"} in container["volumeMounts"]
