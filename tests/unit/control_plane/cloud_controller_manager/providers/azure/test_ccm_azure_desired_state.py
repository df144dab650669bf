"""The Azure configuration from a Service and azure.json, and the options rejected by name."""

import json
from pathlib import Path
from typing import Any

import pytest

from control_plane.cloud_controller_manager.interface import CloudError
from control_plane.cloud_controller_manager.providers.azure import config, instances, load_balancer_spec
from control_plane.component_base.flags import UsageError

SETTINGS = {
    "subscriptionId": "s",
    "resourceGroup": "g",
    "location": "westeurope",
    "vnetName": "v",
    "subnetName": "n",
    "securityGroupName": "nodes",
    "useManagedIdentityExtension": True,
}
CONFIG = config.Config(
    subscriptionId="s",
    resourceGroup="g",
    location="westeurope",
    vnetName="v",
    subnetName="n",
    securityGroupName="nodes",
)
PORT = {"port": 80, "nodePort": 30080}
UDP = {"port": 53, "nodePort": 30053, "protocol": "UDP"}
INTERNAL = {"load-balancer-internal": "true"}


def _annotation(key: str) -> str:
    """The prefix ``../`` marks annotations that are not specific to Azure."""
    return (
        key.replace("../", "service.beta.kubernetes.io/")
        if key.startswith("../")
        else load_balancer_spec.PREFIX + key
    )


def service(*ports: dict[str, Any], annotations: dict[str, str] | None = None, **spec: Any) -> dict[str, Any]:
    metadata = {"name": "web", "namespace": "shop", "uid": "12345678-1234-1234-1234-123456789012"}
    prefixed = {_annotation(key): value for key, value in (annotations or {}).items()}
    return {
        "metadata": {**metadata, "annotations": prefixed},
        "spec": {"ports": list(ports) or [PORT], **spec},
    }


def read(
    *ports: dict[str, Any], settings: config.Config = CONFIG, **changes: Any
) -> load_balancer_spec.LoadBalancerSpec:
    return load_balancer_spec.read(service(*ports, **changes), settings)


@pytest.mark.parametrize(
    ("asked", "expected"),
    [
        pytest.param(read(PORT), {("TCP-80", "Tcp", 30080, None)}, id="each TCP port for itself"),
        pytest.param(
            read(PORT, UDP),
            {("TCP-80", "Tcp", 30080, None), ("kube-proxy", "Http", 10256, "/healthz")},
            id="kube-proxy for UDP",
        ),
        pytest.param(
            read(PORT, settings=config.Config(clusterServiceLoadBalancerHealthProbeMode="shared")),
            {("kube-proxy", "Http", 10256, "/healthz")},
            id="kube-proxy where configured",
        ),
        pytest.param(
            read(PORT, UDP, externalTrafficPolicy="Local", healthCheckNodePort=31000),
            {("local", "Http", 31000, "/healthz")},
            id="local traffic",
        ),
        pytest.param(
            read(
                {**PORT, "appProtocol": "http"},
                {"port": 443, "nodePort": 30443, "appProtocol": "https"},
                annotations={"load-balancer-health-probe-request-path": "/healthz"},
            ),
            {("TCP-80", "Http", 30080, "/healthz"), ("TCP-443", "Https", 30443, "/healthz")},
            id="a path, by each port's own protocol",
        ),
        pytest.param(
            read({**PORT, "appProtocol": "http"}),
            {("TCP-80", "Tcp", 30080, None)},
            id="a protocol alone asks for no path that nobody may know",
        ),
        pytest.param(
            read(PORT, annotations={"load-balancer-health-probe-protocol": "http"}),
            {("TCP-80", "Http", 30080, "/")},
            id="a protocol for all ports",
        ),
        pytest.param(
            read(
                PORT,
                {"port": 90, "nodePort": 30090, "name": "admin"},
                annotations={
                    "../port_80_health-probe_port": "admin",
                    "../port_80_health-probe_protocol": "http",
                    "../port_80_health-probe_request-path": "/ready",
                },
            ),
            {("TCP-80", "Http", 30090, "/ready"), ("TCP-90", "Tcp", 30090, None)},
            id="a port's own",
        ),
    ],
)
def test_health_probes_follow_traffic_policy_and_annotations(
    asked: load_balancer_spec.LoadBalancerSpec, expected: set[tuple[Any, ...]]
) -> None:
    actual = {
        (
            name.removeprefix(f"{asked.name}-"),
            probe["properties"]["protocol"],
            probe["properties"]["port"],
            probe["properties"].get("requestPath"),
        )
        for name, probe in asked.probes().items()
    }
    assert actual == expected
    probes = {f"b/probes/{name}" for name in asked.probes()}
    assert {rule["properties"]["probe"]["id"] for rule in asked.load_balancing_rules("b", "p")} == probes


def test_default_source_is_internet_or_virtual_network_if_internal() -> None:
    (rule,) = read().security_rules("192.0.2.1").values()
    assert (rule["sourceAddressPrefix"], rule["destinationPortRanges"]) == ("Internet", ["80"])
    (rule,) = read(annotations=INTERNAL).security_rules("192.0.2.1").values()
    assert rule["sourceAddressPrefix"] == "VirtualNetwork"


def test_resource_groups_are_in_lower_case_in_provider_ids() -> None:
    provider_id = instances.lowercase_resource_group(
        "/subscriptions/S/resourceGroups/PROD/providers/Microsoft.Compute/x/Y"
    )
    assert provider_id == "/subscriptions/S/resourceGroups/prod/providers/Microsoft.Compute/x/Y"


def test_source_ranges_service_tags_and_deny_all_become_security_rules() -> None:
    annotations = {
        **INTERNAL,
        "allowed-ip-ranges": "192.0.2.0/24",
        "allowed-service-tags": "AzureCloud",
        "deny-all-except-load-balancer-source-ranges": "true",
    }
    rules = read(annotations=annotations).security_rules("10.0.0.9")
    assert [(rule["access"], rule["sourceAddressPrefix"]) for rule in rules.values()] == [
        ("Allow", "192.0.2.0/24"),
        ("Allow", "AzureCloud"),
        ("Deny", "*"),
    ]
    assert {rule["destinationAddressPrefix"] for rule in rules.values()} == {"10.0.0.9"}


def test_security_rules_keep_priority_and_deny_rules_come_last() -> None:
    in_use = {"a-TCP": 502, "somebody's": 500}
    assigned = load_balancer_spec.assign_priorities(in_use, ["a-TCP", "a-UDP", "a-deny_all"])
    assert assigned == {"a-TCP": 502, "a-UDP": 501, "a-deny_all": 4095}
    with pytest.raises(CloudError, match="priorities are exhausted"):
        load_balancer_spec.assign_priorities({str(number): number for number in range(500, 4096)}, ["new"])


@pytest.mark.parametrize(
    ("changes", "problem"),
    [
        ({"annotations": {"pls-create": "true"}}, "azure-pls-create is not supported"),
        ({"annotations": {"load-balancer-internal": "perhaps"}}, "neither true nor false"),
        ({"annotations": {"load-balancer-tcp-idle-timeout": "3"}}, "not a number from 4 to 100"),
        ({"annotations": {"load-balancer-health-probe-protocol": "udp"}}, "not one of tcp, http, https"),
        ({"annotations": {"load-balancer-health-probe-interval": "60"}}, "must be less than 120 s"),
        ({"annotations": {"../port_80_health-probe_port": "other"}}, "the Service has no port 'other'"),
        ({"annotations": {"../port_80_no_lb_rule": "true"}}, "port_80_no_lb_rule is not supported"),
        ({"loadBalancerIP": "x"}, "load balancer address"),
        ({"loadBalancerSourceRanges": ["x"]}, "loadBalancerSourceRanges"),
        ({"ipFamilies": ["IPv6"]}, "IPv6 addresses are not supported"),
        ({"ports": [{"port": 80}]}, "without node ports needs"),
        ({"ports": []}, "with no ports"),
    ],
)
def test_unsupported_service_settings_are_rejected(changes: dict[str, Any], problem: str) -> None:
    with pytest.raises(CloudError, match=problem):
        read(**changes)


def test_upstream_azure_json_is_parsed(tmp_path: Path) -> None:
    path = tmp_path / "azure.json"
    path.write_text(json.dumps(SETTINGS | {"cloud": "AzureChinaCloud", "loadBalancerSku": "standard"}))
    loaded = config.load(str(path))
    assert loaded.endpoints.manager == "https://management.chinacloudapi.cn"
    assert loaded.security_group_id.endswith(
        "/resourceGroups/g/providers/Microsoft.Network/networkSecurityGroups/nodes"
    )
    assert loaded.load_balancer_name("prod", internal=True) == "prod-internal"


@pytest.mark.parametrize(
    ("changes", "problem"),
    [
        ({"colour": "blue"}, "unknown field `colour`"),
        ({"location": ""}, "location is missing"),
        ({"cloud": "Other"}, "cloud: 'Other' is not supported, only azurepubliccloud"),
        ({"loadBalancerSku": "basic"}, "loadBalancerSku: 'basic' is not supported"),
        ({"loadBalancerBackendPoolConfigurationType": "podIP"}, "'podIP' is not supported, only nodeip"),
        ({"useManagedIdentityExtension": False}, "no credentials"),
        ({"aadClientSecret": "x"}, "both set"),
    ],
)
def test_invalid_cloud_config_file_is_rejected(tmp_path: Path, changes: dict[str, Any], problem: str) -> None:
    path = tmp_path / "azure.json"
    path.write_text(json.dumps(SETTINGS | changes))
    with pytest.raises(UsageError, match=problem):
        config.load(str(path))
