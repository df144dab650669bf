"""The resource graph of `AwsCluster` in several configurations: resources, wiring, open ports."""

import ipaddress
import json
from typing import Any

import msgspec
import pytest

from kubeforge.config import backups, cloud
from kubeforge.pulumi.aws import permissions
from tests.unit.kubeforge.pulumi import graph
from tests.unit.kubeforge.pulumi.aws_graph import REGION, build_graph

A, B, C = (f"{REGION}{letter}" for letter in "abc")
OWNED = {"kubernetes.io/cluster/prod": "owned"}
#: What is open in every cluster, as `to: source protocol port`.
ALWAYS = {
    "control_plane: control_plane tcp 2379-2380",
    "control_plane: control_plane tcp 6443",
    "control_plane: control_plane tcp 4443",
    "control_plane: workers tcp 6443",
    "control_plane: control_plane tcp 53",
    "control_plane: control_plane tcp 10253",
    "control_plane: control_plane udp 53",
    "control_plane: control_plane udp 10253",
    "control_plane: workers tcp 53",
    "control_plane: workers tcp 10253",
    "control_plane: workers udp 53",
    "control_plane: workers udp 10253",
    "control_plane: control_plane tcp 10250",
    "workers: control_plane tcp 10250",
    "control_plane: control_plane udp 8472",
    "control_plane: workers udp 8472",
    "workers: control_plane udp 8472",
    "workers: workers udp 8472",
}


@pytest.fixture(scope="module")
def default_graph() -> graph.Graph:
    return build_graph()


@pytest.fixture(scope="module")
def public() -> graph.Graph:
    networks = tuple(map(ipaddress.IPv4Network, ("192.0.2.0/24", "198.51.100.0/24")))
    access = cloud.AccessSettings(mode="public", ssh_from=networks)
    return build_graph(api_load_balancer="haproxy", access=access, tags={"team": "one"})


@pytest.fixture(scope="module")
def pools() -> graph.Graph:
    return build_graph(
        control_plane=cloud.ControlPlaneMachines(count=1, size="m6i.xlarge", disk=80),
        pools=(
            cloud.NodePool(name="arm", count=3, architecture="aarch64", labels={"cpu": "arm"}, max=5),
            cloud.NodePool(
                name="cheap",
                count=2,
                spot=True,
                zones=(B,),
                size="c6i.large",
                disk=100,
                taints=({"key": "spot", "value": "", "effect": "NoSchedule"},),
            ),
        ),
    )


def ingress_rules(stack_graph: graph.Graph) -> set[str]:
    """Every inbound rule, in the format of `ALWAYS`."""
    descriptions = set()
    for rule in stack_graph.resources_of_kind("SecurityGroupIngressRule").values():
        target_role = rule["securityGroupId"].removeprefix("id:prod-")
        source = rule.get("cidrIpv4") or rule["referencedSecurityGroupId"].removeprefix("id:prod-")
        first, last = int(rule["fromPort"]), int(rule["toPort"])
        ports = str(first) if first == last else f"{first}-{last}"
        descriptions.add(f"{target_role}: {source} {rule['ipProtocol']} {ports}")
    assert len(descriptions) == len(stack_graph.resources_of_kind("SecurityGroupIngressRule")), (
        "a rule is there twice"
    )
    return descriptions


def test_aws_existing_vpc_is_used_without_changes() -> None:
    existing = cloud.ExistingNetwork(
        vpc="vpc-1",
        private=("subnet-1", "subnet-2"),
        public=("subnet-3", "subnet-4"),
        security_groups=("sg-1",),
    )
    stack_graph = build_graph(zones=(A, B), existing=existing)
    for kind in ("Vpc", "Subnet", "InternetGateway", "RouteTable", "NatGateway", "Eip"):
        assert stack_graph.resources_of_kind(kind) == {}
    assert {entry["vpcId"] for entry in stack_graph.resources_of_kind("SecurityGroup").values()} == {"vpc-1"}
    machines = stack_graph.resources_of_kind("Instance")
    placed = {name.removeprefix("prod-"): entry["subnetId"] for name, entry in machines.items()}
    assert (placed["cp1"], placed["cp2"], placed["bastion"]) == ("subnet-1", "subnet-2", "subnet-3")
    assert machines["prod-bastion"]["vpcSecurityGroupIds"] == ["id:prod-bastion", "sg-1"]
    assert all("sg-1" in entry["vpcSecurityGroupIds"] for entry in machines.values())
    assert stack_graph.resources_of_kind("LoadBalancer")["prod-api"]["subnets"] == ["subnet-3", "subnet-4"]
    assert stack_graph.outputs["details"]["existing_vpc"] == "vpc-1"
    assert not any(
        "nodes-outside" in name for name in stack_graph.resources_of_kind("SecurityGroupIngressRule")
    )


@pytest.mark.parametrize("balancer", ["cloud", "haproxy"])
def test_aws_private_mode_gives_machines_and_api_no_public_address(balancer: str) -> None:
    existing = cloud.ExistingNetwork(vpc="vpc-1", private=("subnet-1",))
    access = cloud.AccessSettings(mode="private", ssh_from=(ipaddress.IPv4Network("10.0.0.0/8"),))
    stack_graph = build_graph(zones=(A,), existing=existing, access=access, api_load_balancer=balancer)
    machines = stack_graph.resources_of_kind("Instance")
    assert "prod-bastion" not in machines
    assert not any(entry["associatePublicIpAddress"] for entry in machines.values())
    assert {entry["subnetId"] for entry in machines.values()} == {"subnet-1"}
    assert stack_graph.outputs["api_host"] == (
        "prod-api.example" if balancer == "cloud" else "private:prod-lb1"
    )
    assert all(entry["internal"] for entry in stack_graph.resources_of_kind("LoadBalancer").values())
    target_role = "balancer" if balancer == "cloud" else "load_balancer"
    assert {f"{target_role}: {node} tcp 6443" for node in ("control_plane", "workers")} < ingress_rules(
        stack_graph
    )
    assert "control_plane: 10.0.0.0/8 tcp 22" in ingress_rules(stack_graph)


def test_aws_ssm_mode_opens_no_ssh_port_and_installs_agent() -> None:
    stack_graph = build_graph(access=cloud.AccessSettings(mode="ssm"))
    machines = stack_graph.resources_of_kind("Instance")
    assert "prod-bastion" not in machines
    assert not any(entry["associatePublicIpAddress"] for entry in machines.values())
    assert not any(rule.endswith("tcp 22") for rule in ingress_rules(stack_graph))
    agent = f"https://s3.{REGION}.amazonaws.com/amazon-ssm-{REGION}/latest/debian_amd64/amazon-ssm-agent.deb"
    assert all(agent in entry["userData"] for entry in machines.values())
    profiles = {name: entry["iamInstanceProfile"] for name, entry in machines.items()}
    assert profiles["prod-cp1"] != profiles["prod-default-1"]
    policies = stack_graph.resources_of_kind("RolePolicy")
    for name in ("prod-machines", "prod-control-plane-sessions"):
        assert "ssmmessages:OpenDataChannel" in policies[name]["policy"]
    assert set(stack_graph.resources_of_kind("NatGateway")) == {f"prod-nat-{zone}" for zone in (A, B, C)}


def test_aws_api_gets_dns_record_in_existing_zone() -> None:
    stack_graph = build_graph(dns=cloud.DnsSettings(name="api.example.org", zone="Z1"))
    (record,) = stack_graph.resources_of_kind("Record").values()
    assert (record["zoneId"], record["name"], record["type"]) == ("Z1", "api.example.org", "CNAME")
    assert record["records"] == ["prod-api.example"]
    assert stack_graph.outputs["api_host"] == "api.example.org"


def test_aws_zones_have_public_and_private_subnet_and_nat_gateway(default_graph: graph.Graph) -> None:
    subnets = default_graph.resources_of_kind("Subnet")
    assert {name: entry["availabilityZone"] for name, entry in subnets.items()} == {
        f"prod-{kind}-{zone}": zone for kind in ("public", "private") for zone in (A, B, C)
    }
    assert all(
        entry["vpcId"] == "id:prod" and entry["tags"].items() >= OWNED.items() for entry in subnets.values()
    )
    assert not any(entry["mapPublicIpOnLaunch"] for entry in subnets.values())
    assert subnets[f"prod-public-{A}"]["tags"]["kubernetes.io/role/elb"] == "1"
    assert subnets[f"prod-private-{A}"]["tags"]["kubernetes.io/role/internal-elb"] == "1"
    joined = {
        e["subnetId"]: e["routeTableId"]
        for e in default_graph.resources_of_kind("RouteTableAssociation").values()
    }
    tables, gateways = (
        default_graph.resources_of_kind("RouteTable"),
        default_graph.resources_of_kind("NatGateway"),
    )
    assert tables["prod-public"]["routes"] == [{"cidrBlock": "0.0.0.0/0", "gatewayId": "id:prod"}]
    for zone in (A, B, C):
        assert joined[f"id:prod-public-{zone}"] == "id:prod-public"
        assert joined[f"id:prod-private-{zone}"] == f"id:prod-private-{zone}"
        nat_route = {"cidrBlock": "0.0.0.0/0", "natGatewayId": f"id:prod-nat-{zone}"}
        assert tables[f"prod-private-{zone}"]["routes"] == [nat_route]
        assert gateways[f"prod-nat-{zone}"]["subnetId"] == f"id:prod-public-{zone}"
        assert gateways[f"prod-nat-{zone}"]["allocationId"] == f"id:prod-nat-{zone}"


def test_aws_instances_are_private_encrypted_and_require_imdsv2(default_graph: graph.Graph) -> None:
    machines = default_graph.resources_of_kind("Instance")
    assert {name: entry["subnetId"] for name, entry in machines.items()} == {
        "prod-cp1": f"id:prod-private-{A}",
        "prod-cp2": f"id:prod-private-{B}",
        "prod-cp3": f"id:prod-private-{C}",
        "prod-default-1": f"id:prod-private-{A}",
        "prod-default-2": f"id:prod-private-{B}",
        "prod-bastion": f"id:prod-public-{A}",
    }
    for name, entry in machines.items():
        assert entry["rootBlockDevice"]["encrypted"] is True
        assert entry["metadataOptions"] == {
            "httpEndpoint": "enabled",
            "httpTokens": "required",
            "httpPutResponseHopLimit": 1,
        }
        assert entry["associatePublicIpAddress"] is (name == "prod-bastion")
        assert entry["keyName"] == "kubeforge-prod"
        assert ("iamInstanceProfile" in entry) is ("-cp" in name)
        assert ("MaxStartups" in entry.get("userData", "")) is (name == "prod-bastion")
    # The cloud controller finds a node's machine by its name and the cluster's tag.
    assert machines["prod-cp1"]["tags"] == {**OWNED, "Name": "cp1"}
    assert machines["prod-bastion"]["tags"] == {"Name": "prod-bastion"}
    assert machines["prod-cp1"]["vpcSecurityGroupIds"] == ["id:prod-control_plane", "id:prod-nodes"]
    assert machines["prod-default-1"]["vpcSecurityGroupIds"] == ["id:prod-workers", "id:prod-nodes"]
    assert machines["prod-bastion"]["vpcSecurityGroupIds"] == ["id:prod-bastion"]


def test_aws_bastion_mode_opens_exactly_expected_ports(default_graph: graph.Graph) -> None:
    nat_addresses = {f"balancer: public:prod-nat-{zone}/32 tcp 6443" for zone in (A, B, C)}
    assert ingress_rules(default_graph) == ALWAYS | nat_addresses | {
        "balancer: 0.0.0.0/0 tcp 6443",
        "control_plane: balancer tcp 6443",
        "bastion: 0.0.0.0/0 tcp 22",
        "control_plane: bastion tcp 22",
        "workers: bastion tcp 22",
    }


def test_aws_public_mode_with_haproxy_opens_exactly_expected_ports(public: graph.Graph) -> None:
    nodes = {
        f"load_balancer: public:prod-{name}/32 tcp 6443"
        for name in ("cp1", "cp2", "cp3", "default-1", "default-2")
    }
    admin_rules = {
        f"{role}: {network} tcp 22"
        for role in ("control_plane", "workers", "load_balancer")
        for network in ("192.0.2.0/24", "198.51.100.0/24")
    }
    assert ingress_rules(public) == ALWAYS | nodes | admin_rules | {
        "load_balancer: 0.0.0.0/0 tcp 6443",
        "control_plane: load_balancer tcp 6443",
    }


def test_aws_cloud_controller_security_group_is_empty_and_only_one_tagged(
    default_graph: graph.Graph,
) -> None:
    groups = default_graph.resources_of_kind("SecurityGroup")
    assert set(groups) == {
        f"prod-{role}" for role in ("control_plane", "workers", "balancer", "bastion", "nodes")
    }
    tagged = [name for name, entry in groups.items() if entry["tags"].items() >= OWNED.items()]
    assert tagged == ["prod-nodes"]
    assert not any("ingress" in entry or "egress" in entry for entry in groups.values())
    egress_groups = {
        entry["securityGroupId"]
        for entry in default_graph.resources_of_kind("SecurityGroupEgressRule").values()
    }
    assert egress_groups == {f"id:{name}" for name in groups if name != "prod-nodes"}


def test_aws_load_balancer_targets_control_plane_with_readyz_check(default_graph: graph.Graph) -> None:
    balancer = default_graph.resources_of_kind("LoadBalancer")["prod-api"]
    assert (balancer["loadBalancerType"], balancer["internal"]) == ("network", False)
    assert balancer["subnets"] == [f"id:prod-public-{zone}" for zone in (A, B, C)]
    assert balancer["securityGroups"] == ["id:prod-balancer"]
    group = default_graph.resources_of_kind("TargetGroup")["prod-api"]
    check = group["healthCheck"]
    assert (check["protocol"], check["path"], check["port"]) == ("HTTPS", "/readyz", "6443")
    assert (group["protocol"], group["port"], group["vpcId"]) == ("TCP", 6443, "id:prod")
    # A machine that calls its own cluster's address must not meet its own source address.
    assert group["preserveClientIp"] == "false"
    targets = default_graph.resources_of_kind("TargetGroupAttachment").values()
    assert {entry["targetId"] for entry in targets} == {f"id:prod-cp{number}" for number in (1, 2, 3)}
    listener = default_graph.resources_of_kind("Listener")["prod-api"]
    assert listener["loadBalancerArn"] == "arn:prod-api"
    assert listener["defaultActions"] == [{"type": "forward", "targetGroupArn": "arn:prod-api"}]


def test_aws_public_mode_with_haproxy_has_no_nat_or_load_balancer(public: graph.Graph) -> None:
    for kind in ("NatGateway", "Eip", "LoadBalancer", "TargetGroup", "Listener", "TargetGroupAttachment"):
        assert public.resources_of_kind(kind) == {}
    machines = public.resources_of_kind("Instance")
    assert set(machines) == {
        f"prod-{name}" for name in ("cp1", "cp2", "cp3", "default-1", "default-2", "lb1", "lb2")
    }
    assert all(entry["associatePublicIpAddress"] for entry in machines.values())
    assert all(entry["tags"]["team"] == "one" for entry in machines.values())
    assert machines["prod-lb2"]["subnetId"] == f"id:prod-public-{B}"
    assert public.outputs["api_host"] == "public:prod-lb1"


def test_aws_pools_have_own_size_image_zones_disks_and_spot_setting(pools: graph.Graph) -> None:
    machines = pools.resources_of_kind("Instance")
    arm, spot_machine, control = machines["prod-arm-3"], machines["prod-cheap-2"], machines["prod-cp1"]
    assert (arm["ami"], arm["instanceType"]) == ("debian-12-arm64-*", "m6g.large")
    assert (spot_machine["ami"], spot_machine["instanceType"]) == ("debian-12-amd64-*", "c6i.large")
    assert (control["instanceType"], control["rootBlockDevice"]["volumeSize"]) == ("m6i.xlarge", 80)
    assert spot_machine["rootBlockDevice"]["volumeSize"] == 100
    assert spot_machine["subnetId"] == machines["prod-cheap-1"]["subnetId"] == f"id:prod-private-{B}"
    spot = {name for name, entry in machines.items() if "instanceMarketOptions" in entry}
    assert spot == {"prod-cheap-1", "prod-cheap-2"}
    assert spot_machine["instanceMarketOptions"]["marketType"] == "spot"


def test_aws_custom_image_is_not_looked_up() -> None:
    stack_graph = build_graph(image="ami-0123")
    assert stack_graph.invokes == []
    assert {entry["ami"] for entry in stack_graph.resources_of_kind("Instance").values()} == {"ami-0123"}


def test_aws_outputs_describe_machines_for_inventory(pools: graph.Graph) -> None:
    outputs = msgspec.convert(pools.outputs, cloud.CloudOutputs)
    assert (outputs.api_host, outputs.ssh_user) == ("prod-api.example", "admin")
    by_name = {machine.name: machine for machine in outputs.machines}
    assert by_name["arm-2"] == cloud.CloudMachine(
        name="arm-2",
        group="workers",
        address="private:prod-arm-2",
        provider_id=f"aws:///{B}/id:prod-arm-2",
        zone=B,
        size="m6g.large",
        architecture="aarch64",
        pool="arm",
        labels={"cpu": "arm"},
    )
    assert by_name["cheap-1"].taints == ({"key": "spot", "value": "", "effect": "NoSchedule"},)
    assert by_name["bastion"].public_address == "public:prod-bastion"
    assert outputs.details == {"vpc": "id:prod", "nodes_security_group": "id:prod-nodes"}


def test_aws_control_plane_policy_modifies_only_cluster_tagged_resources(default_graph: graph.Graph) -> None:
    policy = json.loads(default_graph.resources_of_kind("RolePolicy")["prod-control-plane"]["policy"])
    for statement in policy["Statement"]:
        reads = all(action.partition(":")[2].startswith("Describe") for action in statement["Action"])
        condition = statement.get("Condition", {}).get("StringEquals", {})
        if statement["Action"] == ["iam:CreateServiceLinkedRole"]:
            assert condition == {"iam:AWSServiceName": "elasticloadbalancing.amazonaws.com"}
        else:
            assert reads or "owned" in condition.values()
        assert not any("*" in action for action in statement["Action"])
    assert (
        default_graph.resources_of_kind("InstanceProfile")["prod-control-plane"]["role"]
        == "prod-control-plane"
    )


def test_aws_control_plane_policy_allows_first_load_balancer_of_account() -> None:
    statements = json.loads(permissions.control_plane_policy("prod"))["Statement"]
    assert {action for statement in statements for action in statement["Action"]} >= {
        "iam:CreateServiceLinkedRole",
        "ec2:DescribeAccountAttributes",
        "ec2:DescribeInternetGateways",
    }


@pytest.mark.parametrize(("target", "prefix"), [("s3://a.b/x/y", "x/y/"), ("s3://a.b", "")])
def test_aws_control_plane_policy_limits_s3_to_backup_prefix(target: str, prefix: str) -> None:
    statements = json.loads(permissions.control_plane_policy("prod", target))["Statement"]
    listing, objects = (statement for statement in statements if statement["Action"][0].startswith("s3:"))
    assert (listing["Action"], listing["Resource"]) == (["s3:ListBucket"], "arn:*:s3:::a.b")
    assert objects["Resource"] == f"arn:*:s3:::a.b/{prefix}*"
    assert {"s3:PutObject", "s3:GetObject", "s3:DeleteObject"} < set(objects["Action"])


@pytest.mark.parametrize(
    ("settings", "granted"),
    [
        ({}, ""),
        ({"target": "s3://abc/x"}, "s3://abc/x"),
        ({"target": "s3://abc/x", "s3": backups.ObjectStorageSettings(access_key="a", secret_key="b")}, ""),
    ],
)
def test_only_backups_without_access_keys_use_iam_role(settings: dict[str, Any], granted: str) -> None:
    assert backups.BackupSettings(**settings).iam_role_target == granted


def test_aws_unknown_pool_zone_is_rejected_early() -> None:
    with pytest.raises(ValueError, match="zone moon is not one of"):
        build_graph(pools=(cloud.NodePool(name="far", zones=("moon",)),))
