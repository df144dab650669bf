"""The resource graph of `GcpCluster` in several configurations: resources, wiring, open ports."""

import ipaddress
from typing import Any

import msgspec
import pytest

from kubeforge.config import cloud
from kubeforge.pulumi.gcp import cluster, network, permissions
from tests.unit.kubeforge.pulumi import graph
from tests.unit.kubeforge.pulumi.gcp_graph import KEY, REGION, build_graph

A, B, C = (f"{REGION}-{letter}" for letter in "abc")
OWNED = {"kubernetes-io-cluster-prod": "owned"}
#: What is open in every cluster, as `to: source protocol port`.
ALWAYS = {
    "control-plane: control-plane tcp 2379-2380",
    "control-plane: control-plane tcp 6443",
    "control-plane: control-plane tcp 4443",
    "control-plane: workers tcp 6443",
    "control-plane: control-plane tcp 53",
    "control-plane: control-plane tcp 10253",
    "control-plane: control-plane udp 53",
    "control-plane: control-plane udp 10253",
    "control-plane: workers tcp 53",
    "control-plane: workers tcp 10253",
    "control-plane: workers udp 53",
    "control-plane: workers udp 10253",
    "control-plane: control-plane tcp 10250",
    "workers: control-plane tcp 10250",
    "control-plane: control-plane udp 8472",
    "control-plane: workers udp 8472",
    "workers: control-plane udp 8472",
    "workers: workers udp 8472",
}


@pytest.fixture(scope="module")
def default_graph() -> graph.Graph:
    return build_graph()


@pytest.fixture(scope="module")
def public() -> graph.Graph:
    networks = tuple(map(ipaddress.IPv4Network, ("192.0.2.0/24", "198.51.100.0/24")))
    access = cloud.AccessSettings(mode="public", ssh_from=networks)
    return build_graph(api_load_balancer="haproxy", access=access, tags={"team": "one"}, project="mine")


@pytest.fixture(scope="module")
def pools() -> graph.Graph:
    return build_graph(
        control_plane=cloud.ControlPlaneMachines(count=1, size="n2-standard-4", disk=80),
        pools=(
            cloud.NodePool(name="arm", count=3, architecture="aarch64", labels={"cpu": "arm"}, max=5),
            cloud.NodePool(
                name="cheap",
                count=2,
                spot=True,
                zones=(B,),
                size="n2-highcpu-4",
                disk=100,
                taints=({"key": "spot", "value": "", "effect": "NoSchedule"},),
            ),
        ),
    )


def ingress_rules(stack_graph: graph.Graph) -> set[str]:
    """Every inbound rule, in the format of `ALWAYS`, with `to (address)` if only that one is open."""
    descriptions, count = set(), 0
    for rule in stack_graph.resources_of_kind("Firewall").values():
        assert rule["direction"] == "INGRESS" and rule["network"] in ("id:prod", SHARED)
        assert "denies" not in rule
        (tag,), (allowed,) = rule["targetTags"], rule["allows"]
        (ports,) = allowed["ports"]
        sources = [tag.removeprefix("prod-") for tag in rule.get("sourceTags", [])]
        target_role = tag.removeprefix("prod-")
        for address in rule.get("destinationRanges", []):
            target_role += f" ({address})"
        for source in [*sources, *rule.get("sourceRanges", [])]:
            descriptions.add(f"{target_role}: {source} {allowed['protocol']} {ports}")
            count += 1
    assert len(descriptions) == count, "a rule is there twice"
    return descriptions


def test_gcp_network_has_public_and_private_subnet_with_nat(default_graph: graph.Graph) -> None:
    assert default_graph.resources_of_kind("Network")["prod"]["autoCreateSubnetworks"] is False
    subnets = default_graph.resources_of_kind("Subnetwork")
    assert {name: entry["ipCidrRange"] for name, entry in subnets.items()} == {
        "prod-public": "10.80.0.0/17",
        "prod-private": "10.80.128.0/17",
    }
    assert all(entry["network"] == "id:prod" and entry["region"] == REGION for entry in subnets.values())
    assert default_graph.resources_of_kind("Router")["prod-nat"]["network"] == "id:prod"
    nat = default_graph.resources_of_kind("RouterNat")["prod-nat"]
    assert (nat["router"], nat["natIps"]) == ("prod-nat", ["link:prod-nat-1"])
    assert nat["natIpAllocateOption"] == "MANUAL_ONLY"
    assert nat["sourceSubnetworkIpRangesToNat"] == "LIST_OF_SUBNETWORKS"
    assert nat["subnetworks"] == [{"name": "id:prod-private", "sourceIpRangesToNats": ["ALL_IP_RANGES"]}]


SHARED = "projects/host-1/global/networks/shared"


@pytest.mark.parametrize("mode", ["bastion", "private"])
def test_gcp_existing_network_is_used_without_changes(mode: Any) -> None:
    existing = cloud.ExistingNetwork(
        network=SHARED, private=("nodes",), public=("edge",), security_groups=("office",)
    )
    stack_graph = build_graph(project="mine", existing=existing, access=cloud.AccessSettings(mode=mode))
    for kind in ("Network", "Subnetwork", "Router", "RouterNat"):
        assert stack_graph.resources_of_kind(kind) == {}
    # They belong to the network, and a rule without a source would be for everybody.
    rules = stack_graph.resources_of_kind("Firewall").values()
    assert {(rule["project"], rule["network"]) for rule in rules} == {("host-1", SHARED)}
    assert all(rule.get("sourceRanges") or rule.get("sourceTags") for rule in rules)
    subnet_path = f"projects/host-1/regions/{REGION}/subnetworks"
    interfaces = {
        name: entry["networkInterfaces"][0]
        for name, entry in stack_graph.resources_of_kind("Instance").items()
    }
    assert interfaces["prod-cp1"] == {"subnetwork": f"{subnet_path}/nodes", "accessConfigs": []}
    assert all("office" in entry["tags"] for entry in stack_graph.resources_of_kind("Instance").values())
    assert {role["project"] for role in stack_graph.resources_of_kind("IAMCustomRole").values()} == {
        "mine",
        "host-1",
    }
    (rule,) = stack_graph.resources_of_kind("ForwardingRule").values()
    if mode == "bastion":
        assert interfaces["prod-bastion"]["subnetwork"] == f"{subnet_path}/edge"
        assert rule["loadBalancingScheme"] == "EXTERNAL"
    else:
        assert "prod-bastion" not in interfaces
        assert (rule["loadBalancingScheme"], rule["subnetwork"]) == ("INTERNAL", f"{subnet_path}/nodes")
        assert "control-plane (public:prod-api/32): workers tcp 6443" in ingress_rules(stack_graph)
        probes = {
            f"control-plane: {internal_health_check} tcp 6443"
            for internal_health_check in cluster.INTERNAL_HEALTH_CHECKS
        }
        assert probes < ingress_rules(stack_graph)
    details = stack_graph.outputs["details"]
    assert (details["network"], details["network_project"], details["subnetwork"]) == (
        "shared",
        "host-1",
        "nodes",
    )


def test_gcp_iap_mode_allows_ssh_only_from_iap() -> None:
    stack_graph = build_graph(access=cloud.AccessSettings(mode="iap"))
    assert "prod-bastion" not in stack_graph.resources_of_kind("Instance")
    admin_rules = {rule for rule in ingress_rules(stack_graph) if rule.endswith("tcp 22")}
    assert admin_rules == {f"{role}: 35.235.240.0/20 tcp 22" for role in ("control-plane", "workers")}
    assert "iap.googleapis.com" in {
        entry["service"] for entry in stack_graph.resources_of_kind("Service").values()
    }
    assert set(stack_graph.resources_of_kind("Subnetwork")) == {"prod-public", "prod-private"}


def test_gcp_machines_are_private_shielded_and_block_project_ssh_keys(default_graph: graph.Graph) -> None:
    machines = default_graph.resources_of_kind("Instance")
    assert {name: entry["zone"] for name, entry in machines.items()} == {
        "prod-cp1": A,
        "prod-cp2": B,
        "prod-cp3": C,
        "prod-default-1": A,
        "prod-default-2": B,
        "prod-bastion": A,
    }
    for name, entry in machines.items():
        (interface,) = entry["networkInterfaces"]
        bastion = name == "prod-bastion"
        assert interface["subnetwork"] == ("id:prod-public" if bastion else "id:prod-private")
        assert interface["accessConfigs"] == ([{"natIp": "public:prod-bastion"}] if bastion else [])
        assert {key: value for key, value in entry["metadata"].items() if key != "startup-script"} == {
            "ssh-keys": f"kubeforge:{KEY}",
            "block-project-ssh-keys": "TRUE",
            "enable-oslogin": "FALSE",
            "serial-port-enable": "FALSE",
        }
        assert entry["shieldedInstanceConfig"] == {
            "enableSecureBoot": True,
            "enableVtpm": True,
            "enableIntegrityMonitoring": True,
        }
        assert entry["canIpForward"] is not bastion
        assert entry["bootDisk"]["autoDelete"] is True
        assert entry["bootDisk"]["initializeParams"]["image"] == "image:debian-12"
        assert ("serviceAccount" in entry) is ("-cp" in name)
        assert "scheduling" not in entry
    assert machines["prod-cp1"]["labels"] == OWNED
    assert machines["prod-bastion"].get("labels", {}) == {}
    assert machines["prod-cp1"]["tags"] == ["prod-control-plane", "prod-node"]
    assert machines["prod-default-1"]["tags"] == ["prod-workers", "prod-node"]
    assert machines["prod-bastion"]["tags"] == ["prod-bastion"]
    assert machines["prod-cp1"]["serviceAccount"] == {
        "email": "prod-control-plane@example",
        "scopes": ["https://www.googleapis.com/auth/compute"],
    }


def test_gcp_bastion_mode_opens_exactly_expected_ports(default_graph: graph.Graph) -> None:
    probes = {f"control-plane: {network} tcp 6443" for network in cluster.HEALTH_CHECKS}
    assert ingress_rules(default_graph) == ALWAYS | probes | {
        "control-plane (public:prod-api/32): 0.0.0.0/0 tcp 6443",
        "control-plane (public:prod-api/32): public:prod-nat-1/32 tcp 6443",
        "bastion: 0.0.0.0/0 tcp 22",
        "control-plane: bastion tcp 22",
        "workers: bastion tcp 22",
    }


def test_gcp_public_mode_with_haproxy_opens_exactly_expected_ports(public: graph.Graph) -> None:
    nodes = {
        f"load-balancer: public:prod-{name}/32 tcp 6443"
        for name in ("cp1", "cp2", "cp3", "default-1", "default-2")
    }
    admin_rules = {
        f"{role}: {network} tcp 22"
        for role in ("control-plane", "workers", "load-balancer")
        for network in ("192.0.2.0/24", "198.51.100.0/24")
    }
    assert ingress_rules(public) == ALWAYS | nodes | admin_rules | {
        "load-balancer: 0.0.0.0/0 tcp 6443",
        "control-plane: load-balancer tcp 6443",
    }


def test_gcp_load_balancer_targets_control_plane_with_readyz_check(default_graph: graph.Graph) -> None:
    rule = default_graph.resources_of_kind("ForwardingRule")["prod-api"]
    assert (rule["loadBalancingScheme"], rule["ipProtocol"], rule["ports"]) == ("EXTERNAL", "TCP", ["6443"])
    assert (rule["ipAddress"], rule["backendService"]) == ("link:prod-api", "id:prod-api")
    service = default_graph.resources_of_kind("RegionBackendService")["prod-api"]
    assert (service["loadBalancingScheme"], service["protocol"]) == ("EXTERNAL", "TCP")
    assert service["healthChecks"] == "id:prod-api"
    assert service["backends"] == [
        {"group": f"link:prod-api-{zone}", "balancingMode": "CONNECTION"} for zone in (A, B, C)
    ]
    groups = default_graph.resources_of_kind("InstanceGroup")
    assert {entry["zone"]: entry["instances"] for entry in groups.values()} == {
        A: ["link:prod-cp1"],
        B: ["link:prod-cp2"],
        C: ["link:prod-cp3"],
    }
    check = default_graph.resources_of_kind("RegionHealthCheck")["prod-api"]["httpsHealthCheck"]
    assert check == {"port": 6443, "requestPath": "/readyz"}


def test_gcp_public_mode_with_haproxy_has_no_nat_or_load_balancer(public: graph.Graph) -> None:
    for kind in ("Router", "RouterNat", "ForwardingRule", "RegionBackendService", "RegionHealthCheck"):
        assert public.resources_of_kind(kind) == {}
    assert public.resources_of_kind("InstanceGroup") == {}
    assert set(public.resources_of_kind("Subnetwork")) == {"prod-public"}
    assert set(public.resources_of_kind("Address")) == {"prod-lb1", "prod-lb2"}
    machines = public.resources_of_kind("Instance")
    assert set(machines) == {
        f"prod-{name}" for name in ("cp1", "cp2", "cp3", "default-1", "default-2", "lb1", "lb2")
    }
    for name, entry in machines.items():
        (interface,) = entry["networkInterfaces"]
        balancer = name in ("prod-lb1", "prod-lb2")
        assert interface["accessConfigs"] == [{"natIp": f"public:{name}"} if balancer else {}]
        assert entry["labels"]["team"] == "one"
    assert machines["prod-lb2"]["zone"] == B
    assert public.outputs["api_host"] == "public:prod-lb1"


def test_gcp_resources_are_created_in_configured_project(public: graph.Graph) -> None:
    for kind, entries in public.resources.items():
        if kind == "gcp:serviceaccount/iAMMember:IAMMember":  # the account's name says it
            assert all(entry["serviceAccountId"].startswith("projects/mine/") for entry in entries.values())
        else:
            assert {entry["project"] for entry in entries.values()} == {"mine"}, kind
    outputs = msgspec.convert(public.outputs, cloud.CloudOutputs)
    assert outputs.machines[0].provider_id == f"gce://mine/{A}/prod-cp1"
    assert outputs.machines[0].public_address == "public:prod-cp1"
    assert outputs.details["subnetwork"] == "prod-public"


def test_gcp_pools_have_own_size_image_zones_disks_and_spot_setting(pools: graph.Graph) -> None:
    machines = pools.resources_of_kind("Instance")
    arm, spot_machine, control = machines["prod-arm-3"], machines["prod-cheap-2"], machines["prod-cp1"]
    disks = {name: entry["bootDisk"]["initializeParams"] for name, entry in machines.items()}
    assert (disks["prod-arm-3"]["image"], arm["machineType"]) == ("image:debian-12-arm64", "c4a-standard-2")
    assert (disks["prod-cheap-2"]["image"], spot_machine["machineType"]) == (
        "image:debian-12",
        "n2-highcpu-4",
    )
    assert (control["machineType"], disks["prod-cp1"]["size"]) == ("n2-standard-4", 80)
    assert (disks["prod-cheap-2"]["size"], disks["prod-cheap-2"]["type"]) == (100, "pd-balanced")
    # That series takes no other disks.
    assert disks["prod-arm-3"]["type"] == "hyperdisk-balanced"
    assert "shieldedInstanceConfig" not in arm
    assert spot_machine["zone"] == machines["prod-cheap-1"]["zone"] == B
    assert {name for name, entry in machines.items() if "scheduling" in entry} == {
        "prod-cheap-1",
        "prod-cheap-2",
    }
    assert spot_machine["scheduling"] == {
        "provisioningModel": "SPOT",
        "preemptible": True,
        "automaticRestart": False,
        "onHostMaintenance": "TERMINATE",
        "instanceTerminationAction": "DELETE",
    }


def test_gcp_custom_image_is_not_looked_up() -> None:
    stack_graph = build_graph(image="projects/mine/global/images/own")
    assert stack_graph.invokes == []
    images = {
        entry["bootDisk"]["initializeParams"]["image"]
        for entry in stack_graph.resources_of_kind("Instance").values()
    }
    assert images == {"projects/mine/global/images/own"}


def test_gcp_outputs_describe_machines_for_inventory(pools: graph.Graph) -> None:
    outputs = msgspec.convert(pools.outputs, cloud.CloudOutputs)
    assert (outputs.api_host, outputs.ssh_user) == ("public:prod-api", "kubeforge")
    by_name = {machine.name: machine for machine in outputs.machines}
    assert by_name["arm-2"] == cloud.CloudMachine(
        name="arm-2",
        group="workers",
        address="private:prod-arm-2",
        provider_id=f"gce://example/{B}/prod-arm-2",
        zone=B,
        size="c4a-standard-2",
        architecture="aarch64",
        pool="arm",
        labels={"cpu": "arm"},
    )
    assert by_name["cheap-1"].taints == ({"key": "spot", "value": "", "effect": "NoSchedule"},)
    assert by_name["bastion"].public_address == "public:prod-bastion"
    assert outputs.details == {
        "project": "example",
        "network": "prod",
        "subnetwork": "prod-private",
        "node_tag": "prod-node",
        "service_account": "prod-control-plane@example",
    }


def test_gcp_control_plane_has_custom_role_that_cannot_create_instances(default_graph: graph.Graph) -> None:
    role = default_graph.resources_of_kind("IAMCustomRole")["prod-control-plane"]
    assert role["permissions"] == list(permissions.CONTROL_PLANE_PERMISSIONS)
    assert not any("*" in permission for permission in role["permissions"])
    # Another cluster of this name has another account, and so another identifier.
    assert role["roleId"] == "kubeforge_prod_45678901"
    assert {
        permission for permission in role["permissions"] if permission.startswith("compute.instances.")
    } == {
        "compute.instances.attachDisk",
        "compute.instances.detachDisk",
        "compute.instances.get",
        "compute.instances.list",
        "compute.instances.use",
    }
    assert all(permission.startswith("compute.") for permission in role["permissions"])
    member = "serviceAccount:prod-control-plane@example"
    assert default_graph.resources_of_kind("gcp:projects/iAMMember:IAMMember") == {
        "prod-control-plane": {"project": "example", "role": "roles/prod-control-plane", "member": member}
    }
    (itself,) = default_graph.resources_of_kind("gcp:serviceaccount/iAMMember:IAMMember").values()
    assert (itself["role"], itself["member"]) == ("roles/iam.serviceAccountUser", member)
    assert itself["serviceAccountId"] == "projects/example/serviceAccounts/prod-control-plane@example"


def test_gcp_required_apis_are_enabled_and_kept_on_destroy(default_graph: graph.Graph) -> None:
    services = default_graph.resources_of_kind("Service").values()
    assert {entry["service"] for entry in services} == {
        f"{name}.googleapis.com" for name in ("cloudresourcemanager", "compute", "iam")
    }
    assert not any(entry["disableOnDestroy"] for entry in services)


def test_gcp_resource_names_fit_length_limits_for_long_cluster_name() -> None:
    stack_graph = build_graph("a" * 41)
    for kind, entries in stack_graph.resources.items():
        names = [entry["name"] for entry in entries.values() if "name" in entry]
        assert all(len(name) <= 63 for name in names), kind
        assert len(names) == len(set(names)), kind
    (account,) = stack_graph.resources_of_kind("Account").values()
    assert 6 <= len(account["accountId"]) <= 30
    tags = {tag for entry in stack_graph.resources_of_kind("Instance").values() for tag in entry["tags"]}
    assert max(map(len, tags)) <= 63


@pytest.mark.parametrize(
    ("name", "tags", "message"),
    [
        pytest.param("9lives", {}, "begin with a letter", id="digit"),
        pytest.param("a" * 42, {}, "at most 41 characters", id="long"),
        pytest.param("prod", {"Team": "one"}, "tag Team=one: Google Cloud labels", id="key"),
        pytest.param("prod", {"team": "One"}, "tag team=One: Google Cloud labels", id="value"),
    ],
)
def test_gcp_invalid_cluster_name_or_tags_are_rejected(name: str, tags: dict[str, str], message: str) -> None:
    with pytest.raises(ValueError, match=message):
        build_graph(name, tags=tags)


def test_gcp_unknown_zone_or_too_small_network_is_rejected_early() -> None:
    with pytest.raises(ValueError, match="zone moon is not one of"):
        build_graph(pools=(cloud.NodePool(name="far", zones=("moon",)),))
    with pytest.raises(ValueError, match="is too small for subnets"):
        build_graph(network=ipaddress.IPv4Network("10.0.0.0/25"))


def test_gcp_large_cluster_gets_more_nat_addresses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(network, "_MACHINES_PER_ADDRESS", 4)
    stack_graph = build_graph()
    assert stack_graph.resources_of_kind("RouterNat")["prod-nat"]["natIps"] == [
        "link:prod-nat-1",
        "link:prod-nat-2",
    ]


def test_gcp_machines_that_cannot_migrate_stop_for_maintenance_and_restart() -> None:
    stopping = ("g2-standard-4", "a2-highgpu-1g", "a3-ultragpu-8g", "a4x-highgpu-4g", "g4-standard-48")
    stopping += ("ct6e-standard-4t", "h4d-standard-192", "c3-highcpu-192-metal", "z3-highmem-176")
    migrating = ("e2-standard-2", "g1-small", "c4a-standard-2", "z3-highmem-88-standardlssd")
    pools = [
        cloud.NodePool(name=f"p{number}", count=1, size=size)
        for number, size in enumerate((*stopping, *migrating))
    ]
    pools.append(cloud.NodePool(name="spot", count=1, size="g2-standard-8", spot=True))
    machines = build_graph(pools=tuple(pools)).resources_of_kind("Instance").values()
    by_size = {machine["machineType"]: machine for machine in machines}
    for size in stopping:
        assert by_size[size].get("scheduling") == {"onHostMaintenance": "TERMINATE", "automaticRestart": True}
    assert [size for size in migrating if "scheduling" in by_size[size]] == []
    assert by_size["g2-standard-8"]["scheduling"]["automaticRestart"] is False
    assert "shieldedInstanceConfig" not in by_size["c3-highcpu-192-metal"]
    for size in ("a3-ultragpu-8g", "ct6e-standard-4t", "c3-highcpu-192-metal"):
        assert by_size[size]["bootDisk"]["initializeParams"]["type"] == "hyperdisk-balanced"
