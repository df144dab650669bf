"""Built-in objects, labels and taints follow the inventory, and what others added stays."""

import asyncio
import itertools
import re
import threading
from unittest import mock

import msgspec
import pytest

from kubeforge import api_session, errors, resources
from kubeforge.membership import credentials
from kubeforge.objects import builtin_objects, creation_block, dns_handover, manifests, pruning
from kubeforge.pki import bootstrap_tokens
from kubeforge.state import local as states
from tests.component.kubeforge.builtin_cluster import Cluster
from tests.component.kubeforge.builtin_cluster import cluster as cluster

_RUNTIME = "/apis/node.k8s.io/v1/runtimeclasses/kata"
_CLASS = "/apis/networking.k8s.io/v1/ingressclasses/kubeforge-nginx"
_COREDNS = "/apis/apps/v1/namespaces/kube-system/deployments/coredns"
_MAPS = "/api/v1/namespaces/kube-system/configmaps"
_NODE = "/api/v1/nodes/w1"
_KATA = {"path": "/usr/bin/kata"}
_FULL = {
    "runtimes": {"kata": {**_KATA, "overhead": {"cpu": "250m"}, "node_selector": {"a": "1", "b": "2"}}},
    "gateway": {"enabled": True, "nginx_class": True, "default_certificate": "a/b", "external_names": True},
}
_REDUCED = {"runtimes": {"kata": _KATA}, "gateway": {"enabled": True, "nginx_class": True}}


def test_removed_keys_leave_objects_of_an_earlier_release(cluster: Cluster) -> None:
    for attempt in ("upgrade", "upgrade after a rollback"):
        cluster.install_as_earlier_release(_FULL)
        cluster.edit(_CLASS, {"metadata": {"annotations": {"example.com/note": attempt}}})
        coredns = cluster.get(_COREDNS)
        plan = cluster.converge(_REDUCED)
        assert {name for name in plan if name.startswith("update")} == {
            "update RuntimeClass kata",
            "update IngressClass kubeforge-nginx",
        }
        assert plan["update RuntimeClass kata"] == {"overhead": None, "scheduling": None}
        assert not {"overhead", "scheduling"} & set(cluster.get(_RUNTIME))
        assert cluster.get(_CLASS)["metadata"]["annotations"] == {
            "kubeforge.io/also-serves": "nginx",
            "kubeforge.io/exclusive-hosts": "true",
            "kubeforge.io/external-names": "false",
            "kubeforge.io/protections-checked": "true",
            "kubeforge.io/restrict-auth-urls": "true",
            "kubeforge.io/reserved-ports": mock.ANY,
            "example.com/note": attempt,
        }
        assert cluster.get(_COREDNS)["metadata"]["generation"] == coredns["metadata"]["generation"]


def test_unchanged_objects_are_read_in_one_request_for_each_kind(cluster: Cluster, monkeypatch) -> None:
    cluster.converge(_REDUCED)
    paths, send = [], api_session.Client.send

    async def record(client, method, path, **options):
        paths.append(path)
        return await send(client, method, path, **options)

    monkeypatch.setattr(api_session.Client, "send", record)
    assert builtin_objects.run(*cluster.admin_host(_REDUCED), "", lambda *_: None) == ()
    assert len(paths) < 60
    assert not [path for path in paths if re.search(r"/(cluster)?role(binding)?s/", path)]


def test_removed_keys_leave_applied_objects(cluster: Cluster) -> None:
    runtime = _FULL["runtimes"]["kata"]
    cluster.converge({"runtimes": {"kata": runtime}})
    assert cluster.converge({"runtimes": {"kata": {**runtime, "node_selector": {"a": "1"}}}}) == {
        "update RuntimeClass kata": {"scheduling": {"nodeSelector": {"b": None}}}
    }
    cluster.converge({"runtimes": {"kata": _KATA}})
    assert not {"overhead", "scheduling"} & set(cluster.get(_RUNTIME))


def test_nvidia_class_follows_the_nodes_and_spares_that_of_an_operator(cluster: Cluster) -> None:
    def changes(is_found: bool | None, *, is_requested: bool = True) -> list[str]:
        settings = {"container_runtime": {"detect_nvidia": True}} if is_requested else {}
        inventory, state = cluster.admin_host(settings)
        inventory = inventory.derive(has_nvidia_runtime=is_found)
        planned = builtin_objects.plan_changes(inventory, state)
        applied = builtin_objects.run(inventory, state, "", lambda *_: None)
        assert {change.name for change in planned} == {change.name for change in applied}
        return [change.action for change in applied if change.name == "RuntimeClass nvidia"]

    classes = "/apis/node.k8s.io/v1/runtimeclasses"
    assert [changes(None), changes(True), changes(None), changes(False)] == [[], ["create"], [], ["delete"]]
    assert changes(True) == ["create"] and cluster.get(f"{classes}/nvidia")["handler"] == "nvidia"
    assert changes(True, is_requested=False) == ["delete"]
    assert cluster.admin.post(classes, {"metadata": {"name": "nvidia"}, "handler": "theirs"}).status == 201
    assert changes(True) == changes(False) == []
    assert cluster.admin.request("DELETE", f"{classes}/nvidia").status == 200


def test_second_up_writes_nothing(cluster: Cluster) -> None:
    def revision() -> str:
        return cluster.admin.post(_MAPS, {"metadata": {"generateName": "clock-"}}).json["metadata"][
            "resourceVersion"
        ]

    settings = {"node_storage": {"enabled": True}, "monitoring": {"enabled": True}}
    inventory, state = cluster.admin_host(settings)
    states.write_atomic(state.machines_dir / "w1" / states.BOOTSTRAP_KUBECONFIG, "")
    builtin_objects.run(inventory, state, "abcdef.0123456789abcdef", lambda *_: None)
    before = int(revision())
    assert cluster.converge(settings) == {}
    for resource in manifests.RESOURCES.values():
        response = cluster.admin.get(
            f"{resource.path()}?labelSelector=app.kubernetes.io/managed-by=kubeforge"
        )
        for obj in response.json.get("items", ()) if response.status == 200 else ():
            if resource.kind not in ("CustomResourceDefinition", "ValidatingAdmissionPolicy"):  # their status
                assert int(obj["metadata"]["resourceVersion"]) < before, obj["metadata"]["name"]
    assert '["w1"]' in cluster.get(f"{_MAPS}/kubeforge-machines")["data"]["joining"]
    assert "delete StorageClass node-storage" in cluster.converge({})


def test_edit_that_cannot_be_merged_is_reverted(cluster: Cluster) -> None:
    cluster.converge({})
    path = "/api/v1/namespaces/kube-system/services/kube-dns"
    ports = cluster.get(path)["spec"]["ports"]
    cluster.edit(path, {"spec": {"ports": [{**ports[0], "port": 54}, *ports[1:]]}})
    assert list(cluster.converge({})) == ["update Service kube-system/kube-dns"]
    assert cluster.get(path)["spec"]["ports"] == ports


def test_every_kind_in_the_templates_is_pruned() -> None:
    texts = [path.read_text() for path in resources.path("templates/addons").glob("*.j2")]
    kinds = {kind for text in texts for kind in re.findall(r"^kind: (\w+)", text, re.MULTILINE)}
    assert kinds - {kind for _, kind in pruning.KINDS} == {"CustomResourceDefinition", "Secret"}


def test_only_recorded_objects_are_pruned(cluster: Cluster) -> None:
    cluster.converge({})
    metadata = {"namespace": "kube-system", "labels": manifests.MANAGED_BY}
    retired, record = (
        {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, **metadata}, "data": {"a": "b"}}
        for name in ("retired", "record")
    )

    async def create() -> None:
        async with api_session.connect(cluster.admin_host({})[1]) as api:
            await builtin_objects.apply_object(api, retired, manager="kubeforge-builtin")
            await builtin_objects.apply_object(api, record)

    asyncio.run(create())
    assert cluster.admin.post(_MAPS, {"metadata": {"name": "copy", **metadata}}).status == 201
    assert list(cluster.converge({})) == ["delete ConfigMap kube-system/retired"]


@pytest.mark.parametrize("is_from_earlier_release", [False, True])
def test_copy_of_a_runtime_class_outlives_the_original(cluster: Cluster, is_from_earlier_release) -> None:
    cluster.converge({})
    (cluster.install_as_earlier_release if is_from_earlier_release else cluster.converge)(_FULL)
    original = cluster.get(_RUNTIME)
    metadata = {"name": "mine", "labels": original["metadata"]["labels"]}
    classes = _RUNTIME.removesuffix("/kata")
    assert (
        cluster.admin.post(f"{classes}?fieldManager=kubectl", original | {"metadata": metadata}).status == 201
    )
    cluster.converge({})
    assert [item["metadata"]["name"] for item in cluster.get(classes)["items"]] == ["mine"]
    cluster.admin.request("DELETE", f"{classes}/mine")


def test_objects_of_a_feature_stay_until_its_service_has_stopped(cluster: Cluster) -> None:
    api_service = "/apis/apiregistration.k8s.io/v1/apiservices/v1beta1.metrics.k8s.io"
    cluster.converge({"metrics_server": True})
    inventory, state = cluster.admin_host({})
    first, *others = inventory.machines
    machines = (msgspec.structs.replace(first, leaving_features=("metrics-server",)), *others)
    builtin_objects.run(msgspec.structs.replace(inventory, machines=machines), state, "", lambda *_: None)
    builtin_objects.apply(
        inventory, state, lambda *_: None, removes=False
    )  # as before the waves of an upgrade
    assert cluster.get(api_service)
    cluster.converge({})
    assert cluster.admin.get(api_service).status == 404


def test_coredns_serves_until_cluster_dns_has_taken_over(cluster: Cluster, monkeypatch) -> None:
    service = "/api/v1/namespaces/kube-system/services/kube-dns"
    slices = "/apis/discovery.k8s.io/v1/namespaces/kube-system/endpointslices"

    def publish(name: str, manager: str) -> None:
        labels = {"kubernetes.io/service-name": "kube-dns", "endpointslice.kubernetes.io/managed-by": manager}
        endpoints = [{"addresses": ["192.0.2.11"], "conditions": {"ready": True}}]
        body = {"metadata": {"name": name, "labels": labels}, "addressType": "IPv4", "endpoints": endpoints}
        assert cluster.admin.post(slices, body).status == 201

    cluster.converge({})
    uid = cluster.get(service)["metadata"]["uid"]
    publish("pods", "endpointslice-controller.k8s.io")
    own_dns = {"dns": {"provider": "kubeforge"}}
    builtin_objects.apply_when_api_ready(*cluster.admin_host(own_dns), "", threading.Event())
    assert cluster.get(service)["spec"]["selector"]
    monkeypatch.setattr(dns_handover, "SECONDS", 0)
    with pytest.raises(errors.VerifyError, match="cluster-dns"):
        builtin_objects.run(*cluster.admin_host(own_dns), "", lambda *_: None)
    assert cluster.get(_COREDNS) and cluster.get(service)["spec"]["selector"]
    publish("kube-dns-cp1", "cluster-dns.kubeforge.io")
    cluster.converge(own_dns)
    assert cluster.admin.get(_COREDNS).status == 404
    assert cluster.get(service)["metadata"]["uid"] == uid
    assert [item["metadata"]["name"] for item in cluster.get(slices)["items"] if "kube-dns" in str(item)] == [
        "kube-dns-cp1"
    ]


@pytest.mark.parametrize("is_from_earlier_release", [False, True])
def test_removing_metal_load_balancer_releases_services(
    cluster: Cluster, is_from_earlier_release: bool
) -> None:
    install = cluster.install_as_earlier_release if is_from_earlier_release else cluster.converge
    install({"metal_load_balancer": {"addresses": ["192.0.2.100-192.0.2.101"]}})
    services, ours = "/api/v1/namespaces/default/services", "cloud-controller-manager"
    finalizers = {"metadata": {"finalizers": ["service.kubernetes.io/load-balancer-cleanup"]}}
    status = {"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.100"}]}}}
    for name, manager in (("web", ours), ("deleted", ours), ("foreign", "someone")):
        service = {"metadata": {"name": name}, "spec": {"type": "LoadBalancer", "ports": [{"port": 80}]}}
        cluster.admin.post(services, service)
        for path, patch in ((name, finalizers), (f"{name}/status", status)):
            assert cluster.admin.merge_patch(f"{services}/{path}?fieldManager={manager}", patch).status == 200
    cluster.admin.request("DELETE", f"{services}/deleted")
    assert "delete ClusterRole system:cloud-controller-manager" in cluster.converge({})
    web, foreign = cluster.get(f"{services}/web"), cluster.get(f"{services}/foreign")
    assert not web["metadata"].get("finalizers") and not web["status"]["loadBalancer"]
    assert foreign["metadata"]["finalizers"] and foreign["status"]["loadBalancer"]
    assert cluster.admin.get(f"{services}/deleted").status == 404


def test_labels_and_taints_follow_the_inventory(cluster: Cluster) -> None:
    def taints() -> set[str]:
        found = cluster.get(_NODE)["spec"].get("taints", ())
        return {f"{taint['key']}={taint.get('value', '')}:{taint['effect']}" for taint in found}

    foreign_taint = {"key": "use", "value": "theirs", "effect": "PreferNoSchedule"}
    cluster.edit(_NODE, {"spec": {"taints": [foreign_taint]}})
    cluster.converge(
        {},
        kubeforge_node_labels={"rack": "1", "disk": "ssd"},
        kubeforge_node_taints=["use=a:NoSchedule", "gpu:NoExecute", "example.com/agent-not-ready:NoExecute"],
    )
    assert taints() == {"use=theirs:PreferNoSchedule", "use=a:NoSchedule", "gpu=:NoExecute"}
    cluster.converge({}, kubeforge_node_labels={"rack": "2"}, kubeforge_node_taints=["use=b:NoSchedule"])
    assert taints() == {"use=theirs:PreferNoSchedule", "use=b:NoSchedule"}
    assert cluster.get(_NODE)["metadata"]["labels"] == {"theirs": "1", "rack": "2"}
    cluster.converge({})
    assert taints() == {"use=theirs:PreferNoSchedule"}
    assert cluster.get(_NODE)["metadata"]["labels"] == {"theirs": "1"}


def test_labels_that_an_earlier_release_patched_are_removed(cluster: Cluster) -> None:
    cluster.edit(_NODE, {"metadata": {"annotations": None}})
    patch = {"metadata": {"labels": {"old": "1", "kubeforge.io/adopted": "true"}}}
    assert cluster.admin.merge_patch(f"{_NODE}?fieldManager=kubeforge", patch).status == 200
    cluster.converge({})
    assert cluster.get(_NODE)["metadata"]["labels"].keys() & {"old", "kubeforge.io/adopted"} == {
        "kubeforge.io/adopted"
    }


def test_kubelet_cannot_forge_the_record_to_lose_a_taint(cluster: Cluster) -> None:
    cluster.converge({})
    kubelet = cluster.server.user("system:node:w1", "system:nodes")
    for path, value in itertools.product((_NODE, f"{_NODE}/status"), ('{"taints": []}', None)):
        patch = {"metadata": {"annotations": {"kubeforge.io/applied": value}}}
        assert b"may not change the annotation" in kubelet.merge_patch(path, patch).body
    assert kubelet.merge_patch(_NODE, {"metadata": {"annotations": {"other": "1"}}}).status == 200


def test_up_lifts_the_block_of_an_interrupted_down(cluster: Cluster) -> None:
    inventory, state = cluster.admin_host({})

    async def start_down() -> None:
        async with api_session.connect(state) as api:
            assert await creation_block.block_creation(api)

    asyncio.run(start_down())
    builtin_objects.run(inventory, state, "", lambda *_: None)
    for resource in ("validatingadmissionpolicies", "validatingadmissionpolicybindings"):
        path = f"/apis/admissionregistration.k8s.io/v1/{resource}/{creation_block.NAME}"
        assert cluster.admin.get(path).status == 404


def test_upgrade_creates_each_nodes_token_and_deletes_those_of_an_aborted_run(cluster: Cluster) -> None:
    inventory, state = cluster.admin_host({})
    states.write_atomic(state.machines_dir / "w1" / states.BOOTSTRAP_KUBECONFIG, "")
    secrets = ("aaaaaa.0123456789abcdef", "bbbbbb.0123456789abcdef")
    for secret in secrets:
        builtin_objects.apply(inventory, state, lambda *_: None, secret)
    clients = [cluster.server.token(bootstrap_tokens.token_for_node(secret, "w1")) for secret in secrets]
    assert [client.get("/api").status for client in clients] == [401, 200]
    assert credentials.revoke(inventory, state, ["w1"]) == []
    assert clients[1].get("/api").status == 401


def test_more_names_for_node_storage_are_created_and_removed(cluster: Cluster) -> None:
    cluster.converge({"node_storage": {"enabled": True, "classes": ["local-path"]}})
    classes = "/apis/storage.k8s.io/v1/storageclasses"
    assert (
        cluster.get(f"{classes}/local-path")["provisioner"]
        == cluster.get(f"{classes}/node-storage")["provisioner"]
    )
    assert list(cluster.converge({"node_storage": {"enabled": True}})) == ["delete StorageClass local-path"]
