"""Checks the components' requests against Google's and Azure's rules, with unusual settings. The full-stack
tests cover the usual ones.
"""

import contextlib
import copy
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import pytest

import kubeforge.pulumi
from kubeforge.config import cloud, cloud_layout
from kubeforge.pulumi.azure import power, stack
from tests.component.kubeforge.cloud import azure_account, gcp_account, plugin
from tests.unit.kubeforge.pulumi import graph

type Properties = dict[str, Any]
POOLS = (
    cloud.NodePool(name="arm", count=1, architecture="aarch64"),
    cloud.NodePool(name="cheap", count=1, spot=True),
)

ZONE = f"{azure_account.SUBSCRIPTION}/resourceGroups/names/providers/Microsoft.Network/dnszones/example.org"


class IntegerInputAccount:
    """An account that receives whole numbers as int, as it does from the real Pulumi engine."""

    def __init__(self, account: Any) -> None:
        self._account = account
        self.invoke = account.invoke

    def create(self, kind: str, name: str, inputs: Mapping[str, Any]) -> tuple[str, Properties]:
        result: tuple[str, Properties] = self._account.create(
            kind, name, plugin._floats_to_ints(dict(inputs))
        )
        return result


@pytest.mark.parametrize(
    ("account", "component", "region", "zone"),
    [
        pytest.param(gcp_account.empty_project, "GcpCluster", "europe-west3", "example", id="google"),
        pytest.param(azure_account.empty_subscription, "AzureCluster", "westeurope", ZONE, id="azure"),
    ],
)
def test_simulated_account_accepts_all_cluster_resources(
    tmp_path: Path,
    account: Callable[[Path], contextlib.AbstractContextManager[Any]],
    component: str,
    region: str,
    zone: str,
) -> None:
    cloud_settings = cloud.CloudSettings(
        region=region,
        pools=POOLS,
        access=cloud.AccessSettings(mode="public"),
        api_load_balancer="haproxy",
        control_plane=cloud.ControlPlaneMachines(count=1, architecture="aarch64"),
        tags={"team": "one"},
        dns=cloud.DnsSettings(name="api.example.org", zone=zone),
    )
    component_class = getattr(kubeforge.pulumi, component)
    with account(tmp_path) as simulated:
        result = graph.build(
            IntegerInputAccount(simulated),
            lambda: component_class("prod", cloud_settings, "ssh-ed25519 AAAA"),
        )
    assert result.outputs["api_host"] == "api.example.org"
    machines = {machine["name"] for machine in result.outputs["machines"]}
    assert {"cp1", "arm-1", "cheap-1"} <= machines


@pytest.mark.parametrize("mode", ["private", "bastion"])
@pytest.mark.parametrize(
    ("account", "component", "region", "more"),
    [
        pytest.param(
            gcp_account.empty_project,
            "GcpCluster",
            "europe-west3",
            {"project": gcp_account.PROJECT},
            id="google",
        ),
        pytest.param(
            azure_account.empty_subscription,
            "AzureCluster",
            "westeurope",
            {"api_load_balancer": "haproxy"},
            id="azure",
        ),
    ],
)
def test_existing_network_is_used_and_left_unchanged(
    tmp_path: Path,
    account: Callable[[Path], contextlib.AbstractContextManager[Any]],
    component: str,
    region: str,
    more: dict[str, Any],
    mode: Any,
) -> None:
    component_class = getattr(kubeforge.pulumi, component)
    with account(tmp_path) as simulated:
        existing = simulated.add_network()
        before = copy.deepcopy(simulated.world.resources)
        access = cloud.AccessSettings(mode=mode)
        cloud_settings = cloud.CloudSettings(
            region=region, existing=existing, access=access, pools=POOLS, **more
        )
        result = graph.build(
            IntegerInputAccount(simulated),
            lambda: component_class("prod", cloud_settings, "ssh-ed25519 AAAA"),
        )
        assert before.items() <= simulated.world.resources.items()
    public = {machine["name"] for machine in result.outputs["machines"] if machine["public_address"]}
    balancers = {"lb1", "lb2"} if "api_load_balancer" in more else set()
    assert public == (set() if mode == "private" else {"bastion", *balancers})


@pytest.mark.parametrize("quota", ["too-low", "enough", "unreadable"])
def test_azure_checks_vcpu_quotas_first(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, quota: str) -> None:
    cloud_settings = cloud.CloudSettings(
        region="swedencentral", control_plane=cloud.ControlPlaneMachines(count=1)
    )
    with azure_account.empty_subscription(tmp_path) as simulated:
        monkeypatch.setattr(power, "MANAGER", simulated.world.url)
        monkeypatch.setenv("SSL_CERT_FILE", simulated.world.environment["REQUESTS_CA_BUNDLE"])
        simulated.world.quotas["cores"] = 8 if quota == "enough" else 7
        simulated.world.unknown_rights = int(quota == "unreadable")

        def pulumi_program() -> Any:
            return stack.build(
                "prod",
                cloud_settings,
                "ssh-ed25519 AAAA",
                cloud_layout.plan_machines("azure", cloud_settings),
            )

        if quota == "too-low":
            with pytest.raises(ValueError, match=r"need 8 vCPUs, .* allows 7 \(quota cores\)"):
                graph.build(IntegerInputAccount(simulated), pulumi_program)
            assert simulated.remaining_resources == set()
        else:
            assert len(graph.build(IntegerInputAccount(simulated), pulumi_program).outputs["machines"]) == 4
