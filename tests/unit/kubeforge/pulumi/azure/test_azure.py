"""The resource graph of `AzureCluster` in several configurations: resources, wiring, open ports."""

import ipaddress
import itertools
from collections.abc import Mapping
from typing import Any, Literal

import msgspec
import pulumi
import pytest

from kubeforge.config import cloud
from kubeforge.pulumi import firewall
from kubeforge.pulumi.azure import permissions, tables
from tests.unit.kubeforge.pulumi import graph
from tests.unit.kubeforge.pulumi.azure_graph import GROUP, GROUP_NAME, KEY, REGION, build_graph

ZONES = ("1", "2", "3")
OWNED = {"kubernetes.io_cluster.prod": "owned"}
ONE = cloud.ControlPlaneMachines(count=1)
#: What is open in every cluster, as `to: source protocol port`.
ALWAYS = {
    "control_plane: control_plane Tcp 2379-2380",
    "control_plane: control_plane Tcp 6443",
    "control_plane: control_plane Tcp 4443",
    "control_plane: workers Tcp 6443",
    "control_plane: control_plane Tcp 53",
    "control_plane: control_plane Tcp 10253",
    "control_plane: control_plane Udp 53",
    "control_plane: control_plane Udp 10253",
    "control_plane: workers Tcp 53",
    "control_plane: workers Tcp 10253",
    "control_plane: workers Udp 53",
    "control_plane: workers Udp 10253",
    "control_plane: control_plane Tcp 10250",
    "workers: control_plane Tcp 10250",
    "control_plane: control_plane Udp 8472",
    "control_plane: workers Udp 8472",
    "workers: control_plane Udp 8472",
    "workers: workers Udp 8472",
}


@pytest.fixture(scope="module")
def default_graph() -> graph.Graph:
    return build_graph()


@pytest.fixture(scope="module")
def public() -> graph.Graph:
    networks = tuple(map(ipaddress.IPv4Network, ("192.0.2.0/24", "198.51.100.0/24")))
    access = cloud.AccessSettings(mode="public", ssh_from=networks)
    return build_graph(api_load_balancer="haproxy", access=access, tags={"team": "one"}, subscription="5678")


@pytest.fixture(scope="module")
def pools() -> graph.Graph:
    return build_graph(
        control_plane=cloud.ControlPlaneMachines(count=1, size="Standard_D4s_v5", disk=80),
        pools=(
            cloud.NodePool(name="arm", count=3, architecture="aarch64", labels={"cpu": "arm"}, max=5),
            cloud.NodePool(
                name="cheap",
                count=2,
                spot=True,
                zones=("2",),
                size="Standard_F4s_v2",
                disk=100,
                taints=({"key": "spot", "value": "", "effect": "NoSchedule"},),
            ),
        ),
    )


def ingress_rules(stack_graph: graph.Graph) -> set[str]:
    """Every inbound rule, in the format of `ALWAYS`."""
    descriptions, count = set(), 0
    for rule in stack_graph.resources_of_kind("SecurityRule").values():
        assert (rule["direction"], rule["networkSecurityGroupName"]) == ("Inbound", "prod")
        if rule.get("destinationAddressPrefix") == "*":  # the last denial, and probes
            continue
        (destination,) = rule["destinationApplicationSecurityGroups"]
        assert "destinationAddressPrefix" not in rule
        groups = [group["id"] for group in rule.get("sourceApplicationSecurityGroups", [])]
        single = [rule["sourceAddressPrefix"]] if "sourceAddressPrefix" in rule else []
        for source in [*groups, *single, *rule.get("sourceAddressPrefixes", [])]:
            target_role, source = destination["id"].removeprefix("id:prod-"), source.removeprefix("id:prod-")
            descriptions.add(f"{target_role}: {source} {rule['protocol']} {rule['destinationPortRange']}")
            count += 1
    assert len(descriptions) == count, "a rule is there twice"
    return descriptions


def network_interfaces(stack_graph: graph.Graph) -> dict[str, Mapping[str, Any]]:
    return {
        name.removeprefix("prod-"): entry["ipConfigurations"][0]
        for name, entry in stack_graph.resources_of_kind("NetworkInterface").items()
    }


def test_azure_resources_share_one_resource_group(default_graph: graph.Graph) -> None:
    (group,) = default_graph.resources_of_kind("ResourceGroup").values()
    assert (group["resourceGroupName"], group["location"]) == (GROUP_NAME, REGION)
    for kind, entries in default_graph.resources.items():
        if kind.partition(":")[2].startswith(("network:", "compute:", "managedidentity:")):
            assert {entry["resourceGroupName"] for entry in entries.values()} == {GROUP_NAME}, kind


def test_azure_zones_have_public_and_private_subnet_and_nat_gateway(default_graph: graph.Graph) -> None:
    network = default_graph.resources_of_kind("VirtualNetwork")["prod"]
    assert network["addressSpace"] == {"addressPrefixes": ["10.80.0.0/16"]}
    subnets = {entry["name"]: entry for entry in network["subnets"]}
    assert set(subnets) == {f"{kind}-{zone}" for kind in ("public", "private") for zone in ZONES}
    assert len({entry["addressPrefix"] for entry in subnets.values()}) == 6
    for entry in subnets.values():
        assert entry["networkSecurityGroup"] == {"id": "id:prod"}
        assert entry["routeTable"] == {"id": "id:prod"}
        assert entry["defaultOutboundAccess"] is False
    gateways = default_graph.resources_of_kind("NatGateway")
    for zone in ZONES:
        assert "natGateway" not in subnets[f"public-{zone}"]
        assert subnets[f"private-{zone}"]["natGateway"] == {"id": f"id:prod-nat-{zone}"}
        assert gateways[f"prod-nat-{zone}"]["zones"] == [zone]
        assert gateways[f"prod-nat-{zone}"]["publicIpAddresses"] == [{"id": f"id:prod-nat-{zone}"}]
        assert default_graph.resources_of_kind("PublicIPAddress")[f"prod-nat-{zone}"]["zones"] == [zone]


@pytest.mark.parametrize("mode", ["bastion", "private"])
def test_azure_existing_network_is_used_without_changes(mode: Any) -> None:
    hub = "/subscriptions/1234/resourceGroups/hub"
    network = f"{hub}/providers/Microsoft.Network/virtualNetworks/shared"
    group = f"{hub}/providers/Microsoft.Network/applicationSecurityGroups/office"
    existing = cloud.ExistingNetwork(
        network=network, private=("nodes",), public=("edge",), security_groups=(group,)
    )
    access = cloud.AccessSettings(mode=mode)
    stack_graph = build_graph(existing=existing, access=access, api_load_balancer="haproxy")
    for kind in ("VirtualNetwork", "RouteTable", "NatGateway"):
        assert stack_graph.resources_of_kind(kind) == {}
    assert all(
        entry["networkSecurityGroup"] for entry in stack_graph.resources_of_kind("NetworkInterface").values()
    )
    placed = network_interfaces(stack_graph)
    assert placed["cp1"]["subnet"]["id"] == f"{network}/subnets/nodes"
    assert all({"id": group} in nic_config["applicationSecurityGroups"] for nic_config in placed.values())
    if mode == "bastion":
        assert placed["bastion"]["subnet"]["id"] == f"{network}/subnets/edge"
    else:
        assert stack_graph.resources_of_kind("PublicIPAddress") == {}
        assert stack_graph.outputs["api_host"] == "private:prod-lb1"
    # What load balancers of Services do in a network that is in another group.
    role = stack_graph.resources_of_kind("RoleDefinition")["prod-network"]
    assert role["assignableScopes"] == [hub]
    assert not any("write" in action or "delete" in action for action in role["permissions"][0]["actions"])
    assert stack_graph.resources_of_kind("RoleAssignment")["prod-network"]["scope"] == network
    details = stack_graph.outputs["details"]
    assert (details["network"], details["network_group"], details["subnet"]) == ("shared", "hub", "nodes")
    assert "route_table" not in details


def test_azure_machines_are_private_and_use_trusted_launch(default_graph: graph.Graph) -> None:
    machines = default_graph.resources_of_kind("VirtualMachine")
    assert {entry["vmName"]: entry["zones"] for entry in machines.values()} == {
        "cp1": ["1"],
        "cp2": ["2"],
        "cp3": ["3"],
        "default-1": ["1"],
        "default-2": ["2"],
        "bastion": ["1"],
    }
    nics = network_interfaces(default_graph)
    for name, entry in machines.items():
        vm_name = entry["vmName"]
        profile = entry["osProfile"]
        assert (profile["computerName"], profile["adminUsername"]) == (vm_name, "kubeforge")
        assert profile["linuxConfiguration"] == {
            "disablePasswordAuthentication": True,
            "ssh": {"publicKeys": [{"keyData": KEY, "path": "/home/kubeforge/.ssh/authorized_keys"}]},
        }
        assert entry["securityProfile"] == {
            "securityType": "TrustedLaunch",
            "uefiSettings": {"secureBootEnabled": True, "vTpmEnabled": True},
        }
        assert entry["networkProfile"]["networkInterfaces"][0]["id"] == f"id:{name}"
        assert entry["storageProfile"]["imageReference"] == {
            "publisher": "Debian",
            "offer": "debian-12",
            "sku": "12-gen2",
            "version": "latest",
        }
        assert entry["storageProfile"]["osDisk"]["deleteOption"] == "Delete"
        assert "priority" not in entry
        public_ip = nics[vm_name].get("publicIPAddress")
        assert public_ip == ({"id": "id:prod-bastion"} if vm_name == "bastion" else None)
        kind = "public" if vm_name == "bastion" else "private"
        assert nics[vm_name]["subnet"]["id"] == f"id:prod/subnets/{kind}-{entry['zones'][0]}"
        assert default_graph.resources_of_kind("NetworkInterface")[name]["enableIPForwarding"] is (
            vm_name != "bastion"
        )
        identity = {"type": "UserAssigned", "userAssignedIdentities": ["id:prod-control-plane"]}
        no_identity = {"type": "None"} if vm_name.startswith("default") else None
        assert entry.get("identity") == (identity if vm_name.startswith("cp") else no_identity)
    roles = {name: entry["applicationSecurityGroups"] for name, entry in nics.items()}
    assert roles["cp1"] == [{"id": "id:prod-control_plane"}]
    assert roles["default-1"] == [{"id": "id:prod-workers"}]
    assert roles["bastion"] == [{"id": "id:prod-bastion"}]
    assert machines["prod-cp1"]["tags"] == OWNED


def test_azure_bastion_mode_opens_exactly_expected_ports(default_graph: graph.Graph) -> None:
    nat_addresses = {f"control_plane: public:prod-nat-{zone}/32 Tcp 6443" for zone in ZONES}
    assert ingress_rules(default_graph) == ALWAYS | nat_addresses | {
        "control_plane: 0.0.0.0/0 Tcp 6443",
        "control_plane: AzureLoadBalancer Tcp 6443",
        "bastion: 0.0.0.0/0 Tcp 22",
        "control_plane: bastion Tcp 22",
        "workers: bastion Tcp 22",
    }


def test_azure_public_mode_with_haproxy_opens_exactly_expected_ports(public: graph.Graph) -> None:
    nodes = {
        f"load_balancer: public:prod-{name}/32 Tcp 6443"
        for name in ("cp1", "cp2", "cp3", "default-1", "default-2")
    }
    admin_rules = {
        f"{role}: {network} Tcp 22"
        for role in ("control_plane", "workers", "load_balancer")
        for network in ("192.0.2.0/24", "198.51.100.0/24")
    }
    assert ingress_rules(public) == ALWAYS | nodes | admin_rules | {
        "load_balancer: 0.0.0.0/0 Tcp 6443",
        "control_plane: load_balancer Tcp 6443",
    }


def test_azure_default_vnet_access_is_denied_by_last_rule(
    default_graph: graph.Graph,
) -> None:
    rules = default_graph.resources_of_kind("SecurityRule").values()
    (deny,) = [rule for rule in rules if rule["access"] == "Deny"]
    assert (deny["sourceAddressPrefix"], deny["destinationAddressPrefix"]) == ("VirtualNetwork", "*")
    assert (deny["protocol"], deny["destinationPortRange"]) == ("*", "*")
    # Upstream's controller takes its own between 500 and 4096.
    assert deny["priority"] == 4096
    # Probes come from an address that Azure counts to the network.
    (probes,) = [rule for rule in rules if rule.get("destinationAddressPrefix") == "*" and rule is not deny]
    assert (probes["access"], probes["sourceAddressPrefix"], probes["destinationPortRange"]) == (
        "Allow",
        "AzureLoadBalancer",
        "*",
    )
    assert all(100 <= rule["priority"] < 500 for rule in rules if rule is not deny)


def test_azure_security_rule_priorities_are_unique() -> None:
    balancers: tuple[Literal["cloud", "haproxy"], ...] = ("cloud", "haproxy")
    modes: tuple[Literal["bastion", "public"], ...] = ("bastion", "public")
    rules = {
        rule
        for balancer, mode in itertools.product(balancers, modes)
        for rule in firewall.rules(
            cloud.CloudSettings(
                api_load_balancer=balancer,
                access=cloud.AccessSettings(mode=mode, nodes_from=(ipaddress.IPv4Network("192.0.2.0/24"),)),
            )
        )
    }
    assert len({tables.rule_priority(rule) for rule in rules}) == len({rule.name for rule in rules})


def test_azure_load_balancer_targets_control_plane_with_readyz_probe(default_graph: graph.Graph) -> None:
    balancer = default_graph.resources_of_kind("LoadBalancer")["prod-api"]
    itself = f"{GROUP}/providers/Microsoft.Network/loadBalancers/{balancer['loadBalancerName']}"
    assert balancer["sku"] == {"name": "Standard"}
    (frontend,) = balancer["frontendIPConfigurations"]
    assert frontend == {"name": "api", "publicIPAddress": {"id": "id:prod-api"}}
    assert default_graph.resources_of_kind("PublicIPAddress")["prod-api"]["zones"] == list(ZONES)
    (probe,) = balancer["probes"]
    assert (probe["protocol"], probe["requestPath"], probe["port"]) == ("Https", "/readyz", 6443)
    (rule,) = balancer["loadBalancingRules"]
    assert (rule["protocol"], rule["frontendPort"], rule["backendPort"]) == ("Tcp", 6443, 6443)
    assert rule["frontendIPConfiguration"] == {"id": f"{itself}/frontendIPConfigurations/api"}
    assert rule["backendAddressPool"] == {"id": f"{itself}/backendAddressPools/api"}
    assert rule["probe"] == {"id": f"{itself}/probes/api"}
    members = {
        name: entry.get("loadBalancerBackendAddressPools")
        for name, entry in network_interfaces(default_graph).items()
    }
    balanced = {name for name, pools in members.items() if pools}
    assert balanced == {"cp1", "cp2", "cp3"}
    assert members["cp1"] == [{"id": "id:prod-api/backendAddressPools/api"}]


def test_azure_public_mode_with_haproxy_has_no_nat_or_load_balancer(public: graph.Graph) -> None:
    assert public.resources_of_kind("NatGateway") == {}
    assert public.resources_of_kind("LoadBalancer") == {}
    names = {"cp1", "cp2", "cp3", "default-1", "default-2", "lb1", "lb2"}
    assert {entry["vmName"] for entry in public.resources_of_kind("VirtualMachine").values()} == names
    nics = network_interfaces(public)
    assert {name: entry["publicIPAddress"] for name, entry in nics.items()} == {
        name: {"id": f"id:prod-{name}"} for name in names
    }
    assert nics["lb2"]["subnet"]["id"] == "id:prod/subnets/public-2"
    assert {entry["name"] for entry in public.resources_of_kind("VirtualNetwork")["prod"]["subnets"]} == {
        f"public-{zone}" for zone in ZONES
    }
    assert all(
        entry["tags"]["team"] == "one" for entry in public.resources_of_kind("VirtualMachine").values()
    )
    assert public.outputs["api_host"] == "public:prod-lb1"
    assert public.outputs["details"]["subnet"] == "public-1"


def test_azure_explicit_subscription_gets_own_pulumi_provider(
    public: graph.Graph, default_graph: graph.Graph
) -> None:
    (provider,) = public.resources_of_kind("providers:azure-native").values()
    assert provider["subscriptionId"] == "5678"
    assert default_graph.resources_of_kind("providers:azure-native") == {}


def test_azure_default_subscription_needs_no_extra_pulumi_provider() -> None:
    pulumi.runtime.set_all_config({"azure-native:subscriptionId": "5678"})
    try:
        stack_graph = build_graph(subscription="5678", control_plane=ONE, pools=())
    finally:
        pulumi.runtime.set_all_config({})
    assert stack_graph.resources_of_kind("providers:azure-native") == {}
    assert stack_graph.resources_of_kind("VirtualMachine")


def test_azure_pools_have_own_size_image_zones_disks_and_spot_setting(pools: graph.Graph) -> None:
    machines = {entry["vmName"]: entry for entry in pools.resources_of_kind("VirtualMachine").values()}
    sizes = {name: entry["hardwareProfile"]["vmSize"] for name, entry in machines.items()}
    disks = {name: entry["storageProfile"]["osDisk"] for name, entry in machines.items()}
    images = {name: entry["storageProfile"]["imageReference"]["sku"] for name, entry in machines.items()}
    assert (images["arm-3"], sizes["arm-3"]) == ("12-arm64", "Standard_D2ps_v5")
    assert (images["cheap-2"], sizes["cheap-2"]) == ("12-gen2", "Standard_F4s_v2")
    assert (sizes["cp1"], disks["cp1"]["diskSizeGB"]) == ("Standard_D4s_v5", 80)
    assert disks["cp1"]["managedDisk"] == {"storageAccountType": "Premium_LRS"}
    assert disks["cheap-2"]["diskSizeGB"] == 100
    assert disks["cheap-2"]["managedDisk"] == {"storageAccountType": "StandardSSD_LRS"}
    assert machines["cheap-1"]["zones"] == machines["cheap-2"]["zones"] == ["2"]
    assert "securityProfile" not in machines["arm-1"]
    assert {name for name, entry in machines.items() if "priority" in entry} == {"cheap-1", "cheap-2"}
    assert (machines["cheap-1"]["priority"], machines["cheap-1"]["evictionPolicy"]) == ("Spot", "Delete")
    assert machines["cheap-1"]["billingProfile"] == {"maxPrice": -1}
    # Sizes of one's own may not have it.
    fast = {
        name
        for name, nic in pools.resources_of_kind("NetworkInterface").items()
        if nic["enableAcceleratedNetworking"]
    }
    assert fast == {"prod-arm-1", "prod-arm-2", "prod-arm-3"}


def test_azure_trusted_launch_is_enabled_where_vm_size_supports_it() -> None:
    sizes = {
        "altra": ("Standard_D2ps_v5", False),
        "altra-disk": ("standard_e4pds_v5", False),
        "cobalt": ("Standard_D2ps_v6", True),
        "intel": ("Standard_D2s_v5", True),
    }
    pools = tuple(cloud.NodePool(name=name, count=1, size=size) for name, (size, _) in sizes.items())
    machines = build_graph(control_plane=ONE, pools=pools).resources_of_kind("VirtualMachine")
    assert {name: "securityProfile" in machines[f"prod-{name}-1"] for name in sizes} == {
        name: checked for name, (_, checked) in sizes.items()
    }


def test_azure_custom_image_is_used_without_security_profile() -> None:
    machines = build_graph(
        image="Canonical:ubuntu:24_04:1.2.3", control_plane=ONE, pools=()
    ).resources_of_kind("VirtualMachine")
    assert set(machines) == {"prod-cp1", "prod-bastion"}
    for machine in machines.values():
        assert machine["storageProfile"]["imageReference"] == {
            "publisher": "Canonical",
            "offer": "ubuntu",
            "sku": "24_04",
            "version": "1.2.3",
        }
        assert "securityProfile" not in machine


def test_azure_outputs_describe_machines_for_inventory(pools: graph.Graph) -> None:
    outputs = msgspec.convert(pools.outputs, cloud.CloudOutputs)
    assert (outputs.api_host, outputs.ssh_user) == ("public:prod-api", "kubeforge")
    by_name = {machine.name: machine for machine in outputs.machines}
    assert by_name["arm-2"] == cloud.CloudMachine(
        name="arm-2",
        group="workers",
        address="private:prod-arm-2",
        provider_id=f"azure://{GROUP}/providers/Microsoft.Compute/virtualMachines/arm-2",
        zone="westeurope-2",
        size="Standard_D2ps_v5",
        architecture="aarch64",
        pool="arm",
        labels={"cpu": "arm"},
    )
    assert by_name["cheap-1"].taints == ({"key": "spot", "value": "", "effect": "NoSchedule"},)
    assert by_name["bastion"].public_address == "public:prod-bastion"
    assert outputs.details == {
        "tenant": "tenant",
        "subscription": "1234",
        "resource_group": GROUP_NAME,
        "network": "prod",
        "subnet": "private-1",
        "security_group": "prod",
        "route_table": "prod",
        "identity": "client",
    }


def test_azure_control_plane_role_is_minimal_and_scoped_to_resource_group(default_graph: graph.Graph) -> None:
    (role,) = default_graph.resources_of_kind("RoleDefinition").values()
    assert (role["scope"], role["assignableScopes"]) == (GROUP, [GROUP])
    assert role["permissions"] == [{"actions": list(permissions.CONTROL_PLANE_ACTIONS)}]
    assert role["roleName"] == f"Cloud controller manager of {GROUP_NAME} in 1234"
    assert not any("*" in action for action in permissions.CONTROL_PLANE_ACTIONS)
    compute = {
        action for action in permissions.CONTROL_PLANE_ACTIONS if action.startswith("Microsoft.Compute/")
    }
    changing = {action for action in compute if not action.endswith("/read")}
    # Disks are made, attached and deleted; machines are not.
    assert changing == {
        "Microsoft.Compute/disks/delete",
        "Microsoft.Compute/disks/write",
        "Microsoft.Compute/virtualMachines/write",
    }
    (assigned,) = default_graph.resources_of_kind("RoleAssignment").values()
    assert (assigned["principalId"], assigned["principalType"]) == ("principal", "ServicePrincipal")
    assert (assigned["scope"], assigned["roleDefinitionId"]) == (GROUP, "id:prod-control-plane")


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        pytest.param({"tags": {"a/b": "c"}}, "tag a/b=c: Azure tags", id="tag"),
        pytest.param(
            {"image": "debian:12"}, "image debian:12: expected publisher:offer:sku:version", id="image"
        ),
        pytest.param(
            {"pools": (cloud.NodePool(name="far", zones=("moon",)),)}, "zone moon is not one of", id="zone"
        ),
        pytest.param(
            {"network": ipaddress.IPv4Network("10.0.0.0/25")}, "is too small for subnets", id="network"
        ),
    ],
)
def test_azure_invalid_settings_are_rejected_early(settings: dict[str, Any], message: str) -> None:
    with pytest.raises(ValueError, match=message):
        build_graph(**settings)
