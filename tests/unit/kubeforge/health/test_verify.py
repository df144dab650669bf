"""What counts as a working node, before pods are tested."""

from types import SimpleNamespace
from typing import Any

import pytest

from kubeforge import errors
from kubeforge.config import addons, schema
from kubeforge.config.pod_network import NetworkSettings
from kubeforge.health import external_cni, verify

UNKNOWN = {"key": "node.cloudprovider.kubernetes.io/uninitialized", "value": "true", "effect": "NoSchedule"}


class Api:
    """Lists one node, which the cloud initializes after `rounds` list calls."""

    def __init__(self, rounds: int) -> None:
        self.rounds = rounds

    async def list(self, resource: object) -> Any:
        self.rounds -= 1
        spec = {"taints": [UNKNOWN]} if self.rounds >= 0 else {}
        status = {"conditions": [{"type": "Ready", "status": "True"}]}
        return SimpleNamespace(items=[{"metadata": {"name": "cp1"}, "spec": spec, "status": status}])


INVENTORY: Any = SimpleNamespace(cluster=[SimpleNamespace(name="cp1")], settings=schema.ClusterSettings())


async def test_verify_waits_for_cloud_controller_to_initialize_node(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(verify, "POLL", 0)
    monkeypatch.setattr(verify, "NODES_DEADLINE", 0)
    messages: list[str] = []
    api: Any = Api(rounds=2)
    await verify._wait_for_ready_nodes(api, INVENTORY, lambda machine, text: messages.append(text))
    assert messages == ["waiting for the cloud controller manager"] * 2 + ["Ready"]


async def test_verify_reports_node_that_cloud_controller_never_initializes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(verify, "CLOUD_DEADLINE", 0)
    api: Any = Api(rounds=9)
    with pytest.raises(errors.VerifyError, match="has not initialized cp1"):
        await verify._wait_for_ready_nodes(api, INVENTORY, lambda machine, text: None)


def test_verify_reports_reason_when_kubelet_rejects_pod() -> None:
    rejected_status = {
        "phase": "Failed",
        "reason": "Evicted",
        "message": "The node had condition: [DiskPressure]. ",
    }
    pod = {"metadata": {"name": "client"}, "spec": {"nodeName": "w1"}, "status": rejected_status}
    with pytest.raises(errors.VerifyError, match=r"w1 rejects pods: Evicted: .*DiskPressure"):
        verify._raise_if_pod_rejected(pod)
    verify._raise_if_pod_rejected(
        {**pod, "status": {"phase": "Failed", "containerStatuses": [{"name": "client"}]}}
    )


BARE = "container runtime network not ready: NetworkReady=false reason:NetworkPluginNotReady"


class ApiWithoutCni:
    async def list(self, resource: object) -> Any:
        condition = {"type": "Ready", "status": "False", "message": BARE}
        return SimpleNamespace(items=[{"metadata": {"name": "cp1"}, "status": {"conditions": [condition]}}])


async def test_node_waiting_for_external_cni_is_not_an_error() -> None:
    settings = schema.ClusterSettings(network=NetworkSettings(plugin="none"))
    inventory: Any = SimpleNamespace(cluster=INVENTORY.cluster, settings=settings)
    api: Any = ApiWithoutCni()
    [node] = await verify._wait_for_ready_nodes(api, inventory, lambda machine, text: None)
    assert not node.ready
    assert external_cni.waiting_for_cni_message([node.name]).startswith("1 node waits for a pod network")


@pytest.mark.parametrize(
    ("plugin", "reason", "expected"),
    [
        ("none", BARE, True),
        ("none", "container runtime is down", False),
        ("none", "", False),
        ("flannel", BARE, False),
        ("kubeforge", BARE, False),
    ],
)
def test_only_missing_external_cni_counts_as_waiting_for_network(
    plugin: Any, reason: str, expected: bool
) -> None:
    settings = schema.ClusterSettings(network=NetworkSettings(plugin=plugin))
    assert external_cni.is_waiting_for_cni(settings, {"cp1": reason}, ["cp1"]) is expected


def test_verify_waits_for_cni_only_if_add_ons_are_configured() -> None:
    assert external_cni.network_timeout_seconds(schema.ClusterSettings()) == 0
    configured = (addons.AddonSettings(name="weave", manifests=("weave.yaml",)),)
    assert external_cni.network_timeout_seconds(schema.ClusterSettings(addons=configured)) > 0


def test_connectivity_hint_omits_disabled_components() -> None:
    assert "kube-network" in external_cni.connectivity_hint(schema.ClusterSettings())
    calico = NetworkSettings(plugin="calico")
    assert "kube-network" not in external_cni.connectivity_hint(schema.ClusterSettings(network=calico))
    assert "-u kube-proxy" not in external_cni.connectivity_hint(
        schema.ClusterSettings(network=calico, kube_proxy=False)
    )


@pytest.mark.parametrize(
    ("status", "expected"),
    [
        ({"reason": "Evicted", "message": "low on memory"}, "Evicted: low on memory"),
        (
            {"containerStatuses": [{"state": {"terminated": {"exitCode": 137, "reason": "OOMKilled"}}}]},
            "OOMKilled (exit code 137)",
        ),
        (
            {
                "containerStatuses": [
                    {"state": {"waiting": {"reason": "ErrImagePull", "message": "no route"}}}
                ]
            },
            "ErrImagePull: no route",
        ),
    ],
)
def test_verify_reports_failed_pod_with_its_status_reason(status: dict[str, object], expected: str) -> None:
    pod = {"metadata": {"name": "client"}, "spec": {"nodeName": "w1"}, "status": status}
    assert verify.pod_failure_reason(pod) == f"pod client on w1: {expected}"
