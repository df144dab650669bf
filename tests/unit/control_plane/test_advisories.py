"""Guards for upstream's security advisories, and the table in docs/advisories.md that names the tests."""

import base64
import logging
import re
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

import control_plane
from control_plane.api.errors import StatusError
from control_plane.api.resources import NAMESPACES, NETWORK_POLICIES, PODS
from control_plane.apiserver.admission.plugins import image_policy
from control_plane.apiserver.authorization import node_graph
from control_plane.controller_manager.lifecycle.namespace import NamespaceController
from control_plane.controller_manager.workload import statefulset_plan
from control_plane.lib.clock import FakeClock
from control_plane.lib.http.client import Pool
from control_plane.node.kube_proxy.iptables import chains
from control_plane.node.kubelet import config, options
from control_plane.node.kubelet.runtime import (
    config_errors,
    cri_translation,
    registry_credentials,
    security_context,
)
from control_plane.node.kubelet.server import listener
from control_plane.node.kubelet.volumes import manager
from tests.ports import free_port
from tests.unit.control_plane.apiserver.admission import image_policy as opt_in
from tests.unit.control_plane.apiserver.admission.chain_server import (
    KUBELET,
    Server,
    admission_attributes,
    pod,
)
from tests.unit.control_plane.controller_manager.aggregated_api import WorldWithAggregatedApi

ROOT = Path(__file__).parents[3]
NODE_OWNER = {"apiVersion": "v1", "kind": "Node", "name": "n1", "uid": "node", "controller": True}


def test_every_advisory_in_the_manual_names_a_test_that_exists() -> None:
    section = (ROOT / "docs/advisories.md").read_text().partition("\n## Advisories that apply\n")[2]
    rows = [
        line
        for line in section.partition("\n## Advisories that do not")[0].splitlines()
        if line.startswith("| CVE-")
    ]
    assert len(rows) > 20
    for row in rows:
        references = re.findall(r"`(tests/[\w/]+\.py)::(test_\w+)`", row)
        assert references, row
        for file, name in references:
            assert f"def {name}(" in (ROOT / file).read_text(), f"{file} has no {name}"


def test_security_policy_supports_the_current_version() -> None:
    minor = control_plane.__version__.rpartition(".")[0]
    assert re.findall(r"^\| (\S+) \| yes", (ROOT / "SECURITY.md").read_text(), re.MULTILINE) == [f"{minor}.x"]


async def test_read_only_port_neither_checkpoints_nor_records_paths_in_metrics() -> None:
    port = free_port()
    settings = config.KubeletConfiguration(
        address="127.0.0.1", enable_server=False, healthz_port=0, read_only_port=port
    )
    kubelet_options = options.Options(config=settings, node_name="n")
    server, pool = (
        listener.Listener(cast(Any, SimpleNamespace()), None, kubelet_options, ()),
        Pool("127.0.0.1", port, None),
    )

    async def send(method: str, path: str) -> tuple[int, bytes]:
        async with pool.exchange(method, path, ()) as response:
            return response.status, await response.read_body()

    await server.start()
    try:
        assert (await send("POST", "/checkpoint/invented/pod/container"))[0] == 405
        assert (await send("GET", "/invented"))[0] == 404
        status, metrics = await send("GET", "/metrics")
        assert status == 200 and b"invented" not in metrics
    finally:
        pool.close()
        await server.stop()


def test_kube_proxy_drops_remote_packets_for_localhost() -> None:
    (rule,) = chains.static_rules(mark=1, drop_invalid=False, localhost_node_ports=True)["filter"][
        chains.LOCALHOST
    ]
    assert "-d 127.0.0.0/8 ! -s 127.0.0.0/8" in rule and rule.endswith("-j DROP")
    assert chains.Jump("filter", "INPUT", chains.LOCALHOST, new_only=False) in chains.LOCALHOST_JUMPS


@pytest.mark.parametrize(
    "content",
    [
        b'{"auths": {"r.example": {"password": "hunter2"',
        b'{"auths": {"r.example": "hunter2"}}',
        b'{"auths": {"r.example": {"auth": "hunter2="}}}',
        b'{"auths": {"https://ana:hunter2@[r.example": {}}}',
        b'{"auths": {"https://ana:hunter2@r.example": []}}',
    ],
)
def test_malformed_pull_secret_is_not_logged(caplog: pytest.LogCaptureFixture, content: bytes) -> None:
    caplog.set_level(logging.DEBUG)
    secret = {"metadata": {"name": "pull"}, "data": {".dockerconfigjson": base64.b64encode(content).decode()}}
    assert registry_credentials.credentials_from_secrets([secret]) == []
    assert caplog.text and "hunter2" not in caplog.text


def test_empty_localhost_seccomp_profile_stops_the_container() -> None:
    node = cri_translation.Node(name="n", memory_capacity=1, root_dir="/var/lib/kubelet")
    with pytest.raises(config_errors.ContainerConfigError, match="localhostProfile must be set"):
        security_context.seccomp_profile({"type": "Localhost", "localhostProfile": ""}, node)


async def test_git_repo_volume_is_never_cloned(tmp_path: Path) -> None:
    volumes = manager.VolumeManager(str(tmp_path), cast(Any, None), 1 << 20, print)
    volume: Any = {"name": "v", "gitRepo": {"repository": str(tmp_path)}}
    container = {"name": "c", "volumeMounts": [{"name": "v", "mountPath": "/v"}]}
    git_pod: Any = {"metadata": {"uid": "u"}, "spec": {"containers": [container], "volumes": [volume]}}
    with pytest.raises(manager.MountFailed, match="'gitRepo' is not supported"):
        await volumes.mount(git_pod, cast(Any, None))


async def test_image_policy_reviews_ephemeral_containers() -> None:
    webhook = opt_in.ImageWebhook({"status": {"allowed": False}})
    plugin = image_policy.ImagePolicyWebhook(opt_in.image_policy_plugin(), webhook, FakeClock())
    debugged = pod(ephemeralContainers=[{"name": "debug", "image": "unapproved"}])
    with pytest.raises(StatusError, match="image"):
        await plugin.validate(admission_attributes("UPDATE", "pods/ephemeralcontainers", debugged, pod()))
    assert webhook.requests[0]["spec"]["containers"] == [{"image": "unapproved"}]


@pytest.mark.parametrize("field", ["containers", "initContainers", "ephemeralContainers"])
@pytest.mark.parametrize(
    "reference",
    [
        {"env": [{"name": "A", "valueFrom": {"secretKeyRef": {"name": "other", "key": "k"}}}]},
        {"envFrom": [{"secretRef": {"name": "other"}}]},
    ],
    ids=["env", "envFrom"],
)
async def test_mountable_secrets_are_enforced_for_every_container(field: str, reference: Any) -> None:
    server, annotations = Server(), {"kubernetes.io/enforce-mountable-secrets": "true"}
    metadata = {"name": "default", "namespace": "shop", "uid": "u", "annotations": annotations}
    server.store.put("serviceaccounts", {"metadata": metadata})
    plain = pod(serviceAccountName="default")
    referencing = pod(serviceAccountName="default", **{field: [{"name": "x", "image": "i", **reference}]})
    is_update = field == "ephemeralContainers"
    request = (
        ("UPDATE", "pods/ephemeralcontainers", referencing, plain)
        if is_update
        else ("CREATE", "pods", referencing)
    )
    with pytest.raises(StatusError, match="does not reference that secret"):
        await server.send(*request)


async def test_mirror_pod_cannot_use_resource_claims() -> None:
    server = Server("NodeRestriction")
    server.store.put("minions", {"metadata": {"name": "n1", "uid": "node"}})
    mirror = pod(nodeName="n1", resourceClaims=[{"name": "gpu", "resourceClaimName": "other"}])
    mirror["metadata"] |= {
        "annotations": {node_graph.MIRROR_ANNOTATION: "x"},
        "ownerReferences": [NODE_OWNER],
    }
    with pytest.raises(StatusError, match="reference resourceclaims"):
        await server.send("CREATE", "pods", mirror, user=KUBELET)


@pytest.mark.parametrize("resource", ["nodes", "nodes/status"])
async def test_node_restriction_rejects_kubelet_changing_node_owner_references(resource: str) -> None:
    old = {"metadata": {"name": "n1"}}
    new = {"metadata": {"name": "n1", "ownerReferences": [NODE_OWNER]}}
    with pytest.raises(StatusError, match="not allowed to modify ownerReferences"):
        await Server("NodeRestriction").send("UPDATE", resource, new, old, user=KUBELET, namespace="")


async def test_network_policies_outlive_the_pods_of_a_deleted_namespace() -> None:
    world = WorldWithAggregatedApi()
    world.store(PODS, {"metadata": {"name": "web", "namespace": "ns", "finalizers": ["a.b/c"]}, "spec": {}})
    world.store(NETWORK_POLICIES, {"metadata": {"name": "deny", "namespace": "ns"}})
    deleted = {"name": "ns", "namespace": "", "deletionTimestamp": "2026-01-01T00:00:00Z"}
    world.store(NAMESPACES, {"metadata": deleted, "spec": {"finalizers": ["kubernetes"]}})
    async with world.running(NamespaceController):
        assert world.find(PODS, "web")["metadata"]["deletionTimestamp"]
        assert world.names(NETWORK_POLICIES) == ["deny"]
        world.remove(PODS, "web", "ns")
        await world.clock.advance(600)
        assert world.names(NETWORK_POLICIES) == []


def test_controller_revision_cannot_move_a_stateful_sets_pod_to_another_namespace() -> None:
    foreign_metadata = {"namespace": "kube-system", "name": "other", "uid": "victim"}
    owner = {"metadata": {"name": "db", "namespace": "shop", "uid": "own"}, "spec": {"template": {}}}
    data = {"metadata": foreign_metadata, "spec": {"template": {"metadata": foreign_metadata, "spec": {}}}}
    created = statefulset_plan.new_pod(owner, {"metadata": {"name": "db-1"}, "data": data}, 0)["metadata"]
    assert (created["namespace"], created["name"]) == ("shop", "db-0")
    assert [reference["uid"] for reference in created["ownerReferences"]] == ["own"]
