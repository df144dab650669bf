"""`metal_load_balancer`: its validation errors, and what a cluster has with and without it."""

from pathlib import Path

import pytest
import yaml

from control_plane.api.meta import Object
from control_plane.cloud_controller_manager.providers.aws import config as aws
from control_plane.cloud_controller_manager.providers.azure import config as azure
from control_plane.cloud_controller_manager.providers.gcp import config as gcp
from control_plane.cloud_controller_manager.providers.metal import config as provider
from kubeforge import errors
from kubeforge.config import cloud, metal, schema
from kubeforge.converge import clouds, variables
from kubeforge.converge import playbooks as converge
from kubeforge.inventory import load, model
from kubeforge.objects import manifests, node_labeling
from kubeforge.pki import desired_certificates
from kubeforge.preflight import checks
from kubeforge.software.bundle import wheel
from kubeforge.state import local as states

TEMPLATES = Path(__file__).parents[4] / "templates" / "addons"


def inventory(
    directory: Path, setting: str, *, workers: bool = True, more: str = "provider: none"
) -> model.Inventory:
    path = directory / "my.yml"
    path.write_text(
        f"""all:
  vars:
    kubeforge:
      name: test
      {more}
      metal_load_balancer: {setting}
  children:
    control_plane: {{hosts: {{cp1: {{ansible_host: 192.0.2.11}}}}}}
"""
        + ("    workers: {hosts: {w1: {ansible_host: 192.0.2.21}}}\n" if workers else "")
    )
    return load.load(path)


@pytest.mark.parametrize(
    ("setting", "expected"),
    [
        pytest.param("{addresses: [192.0.2.x]}", "'192.0.2.x' is not a range", id="no-address"),
        pytest.param("{addresses: [192.0.2.9-192.0.2.1]}", "the first address is above the last", id="order"),
        pytest.param("{addresses: [192.0.2.20-192.0.2.30]}", "192.0.2.21 is the address of w1", id="machine"),
        pytest.param("{addresses: [10.244.3.0/28]}", "overlaps pod_cidr 10.244.0.0/16", id="pods"),
        pytest.param("{addresses: [10.96.0.9]}", "overlaps service_cidr 10.96.0.0/12", id="services"),
        pytest.param(
            "{addresses: [192.0.2.64/26, 198.51.100.0/24]}",
            "320 addresses need a virtual router ID each, but router_ids 100-250 has only 151",
            id="too-many",
        ),
        pytest.param(
            "{addresses: [192.0.2.64], router_ids: 0-9}", "0-9 is not a range within 1-255", id="ids"
        ),
        pytest.param(
            "{addresses: [192.0.2.64], router_ids: 50-60}",
            "51 is reserved for the API's virtual IP",
            id="api-id",
        ),
        pytest.param("{addresses: [192.0.2.64, 'fd00::/64']}", "require an IPv6 pod_cidr", id="ipv6-without"),
        pytest.param("{addresses: ['fd00::/64']}", "need a virtual router ID each", id="too-many-of-ipv6"),
        pytest.param("{interface: eth0}", "the list is empty, so nothing is announced", id="no-addresses"),
        pytest.param(
            "{addresses: [192.0.2.64], pools: [{name: default, addresses: [192.0.2.65]}]}",
            "the pool name default is used twice",
            id="pool-twice",
        ),
        pytest.param(
            "{addresses: [192.0.2.64], pools: [{name: a, addresses: [192.0.2.64/30]}]}",
            "192.0.2.64-192.0.2.67 overlaps 192.0.2.64",
            id="pools-overlap",
        ),
        pytest.param("{pools: [{name: a, addresses: []}]}", "nothing is announced", id="empty-pool"),
        pytest.param("{adresses: []}", "did you mean addresses?", id="unknown-key"),
        pytest.param(
            "{addresses: [192.0.2.64], interface: 'a b'}",
            "is not valid; expected the name of a network interface",
            id="link",
        ),
    ],
)
def test_invalid_metal_load_balancer_setting_is_reported_as_inventory_error(
    tmp_path: Path, setting: str, expected: str
) -> None:
    with pytest.raises(errors.ConfigError) as raised:
        inventory(tmp_path, setting)
    assert expected in "\n".join(raised.value.problems)


def test_local_load_balancer_addresses_must_be_in_machine_network(tmp_path: Path) -> None:
    local_provider = "provider: local\n      local: {network: 192.0.2.0/24}"
    with pytest.raises(errors.ConfigError, match="is not within"):
        inventory(tmp_path, "{addresses: [192.0.3.7]}", more=local_provider)
    with pytest.raises(errors.ConfigError, match="is not within"):
        inventory(tmp_path, "{addresses: [192.0.2.1]}", more=local_provider)
    assert inventory(tmp_path, "{addresses: [192.0.2.100]}", more=local_provider).cloud_provider == "metal"


def test_no_cloud_controller_manager_without_load_balancer_addresses(tmp_path: Path) -> None:
    loaded = inventory(tmp_path, "{}")
    assert (
        loaded.cloud_provider == "" and variables.cloud_variables(loaded, states.ClusterState(tmp_path)) == {}
    )
    machine = loaded.control_plane[0]
    paths = {
        kubeconfig.path for kubeconfig in desired_certificates.machine_files(loaded, machine).kubeconfigs
    }
    assert "cloud-controller-manager.conf" not in paths
    assert 10258 not in checks.listening_ports(loaded, machine)
    names = {item["metadata"]["name"] for item in render_builtin_objects(loaded)}
    assert not any("cloud" in name for name in names)


def test_variables_do_not_depend_on_earlier_load_balancer_addresses(tmp_path: Path) -> None:
    state = states.ClusterState(tmp_path / "state")
    state.create_directory()
    first = converge.write_ansible_inventory(inventory(tmp_path, "{}"), state, {})
    converge.write_ansible_inventory(inventory(tmp_path, "{addresses: [192.0.2.64]}"), state, {})
    assert converge.write_ansible_inventory(inventory(tmp_path, "{}"), state, {}) == first


def test_load_balancer_addresses_enable_cloud_controller_manager(tmp_path: Path) -> None:
    loaded = inventory(tmp_path, "{addresses: [192.0.2.64/30], router_ids: 60-99}")
    machine, worker = loaded.control_plane[0], loaded.workers[0]
    paths = {
        kubeconfig.path for kubeconfig in desired_certificates.machine_files(loaded, machine).kubeconfigs
    }
    assert "cloud-controller-manager.conf" in paths
    assert "cloud-controller-manager.conf" not in {
        kubeconfig.path for kubeconfig in desired_certificates.machine_files(loaded, worker).kubeconfigs
    }
    assert checks.listening_ports(loaded, machine)[10258] == "cloud-controller-manager.service"
    roles = {
        item["metadata"]["name"] for item in render_builtin_objects(loaded) if item["kind"] == "ClusterRole"
    }
    assert "system:cloud-controller-manager" in roles


def test_metal_provider_parses_generated_cloud_config(tmp_path: Path) -> None:
    loaded = inventory(tmp_path, "{addresses: [192.0.2.0/30], avoid_buggy_addresses: true}")
    generated = variables.cloud_variables(loaded, states.ClusterState(tmp_path))
    path = tmp_path / "cloud.conf"
    path.write_text(generated["kubeforge_cloud_config"])
    (pool,) = provider.load(str(path))
    assert (pool.name, len(pool)) == (metal.POOL, 3)
    assert yaml.safe_load(generated["kubeforge_cloud_config"])["kind"] == provider.KIND
    assert generated["kubeforge_load_balancer_addresses"] == ["192.0.2.0/30"]


def test_additional_address_pools_are_announced_and_allocated(tmp_path: Path) -> None:
    loaded = inventory(
        tmp_path,
        "{addresses: [192.0.2.64], pools: [{name: more, addresses: [192.0.2.80/30], auto_assign: false}]}",
    )
    generated = variables.cloud_variables(loaded, states.ClusterState(tmp_path))
    path = tmp_path / "cloud.conf"
    path.write_text(generated["kubeforge_cloud_config"])
    assert [(pool.name, len(pool), pool.auto_assign) for pool in provider.load(str(path))] == [
        ("default", 1, True),
        ("more", 4, False),
    ]
    assert generated["kubeforge_load_balancer_addresses"] == ["192.0.2.64", "192.0.2.80/30"]


def test_control_plane_announces_load_balancer_ips_without_workers(tmp_path: Path) -> None:
    excluded = "node.kubernetes.io/exclude-from-external-load-balancers"
    loaded = inventory(tmp_path, "{addresses: [192.0.2.64]}")
    assert excluded in node_labeling.node_labels(loaded, loaded.control_plane[0])
    no_workers = inventory(tmp_path, "{addresses: [192.0.2.64]}", workers=False)
    assert excluded not in node_labeling.node_labels(no_workers, no_workers.control_plane[0])


def render_builtin_objects(loaded: model.Inventory) -> list[Object]:
    values = manifests.template_values(loaded, b"ca", "abcdef.0123456789abcdef", "2026-01-01T00:00:00Z")
    return manifests.render(TEMPLATES, values)


def test_cloud_providers_parse_generated_cloud_config(tmp_path: Path) -> None:
    def write_cloud_config(provider: str, details: dict[str, str], **settings: str) -> str:
        machine = cloud.CloudMachine(name="cp1", group="control_plane", address="10.0.0.1", zone="r-1-a")
        outputs = cloud.CloudOutputs(machines=(machine,), api_host="api", ssh_user="admin", details=details)
        cluster_settings = schema.ClusterSettings(
            provider=provider,  # type: ignore[arg-type]
            cloud=cloud.CloudSettings(**settings),  # type: ignore[arg-type]
        )
        path = tmp_path / "cloud.conf"
        path.write_text(clouds.render_cloud_config(cluster_settings, outputs))
        return str(path)

    amazon = aws.load(
        write_cloud_config("aws", {"vpc": "vpc-1", "nodes_security_group": "sg-1"}, region="eu-central-1")
    )
    assert (amazon.region, amazon.vpc, amazon.cluster_id) == ("eu-central-1", "vpc-1", "kubeforge")
    google = gcp.load(
        write_cloud_config(
            "gcp", {"project": "p", "network": "n", "subnetwork": "s", "node_tag": "t"}, region="r-1"
        )
    )
    assert (google.project, google.network, google.subnetwork) == ("p", "n", "s")
    assert (google.node_tags, google.zone, google.region) == (("t",), "r-1-a", "r-1")
    detail_keys = (
        "tenant",
        "subscription",
        "resource_group",
        "network",
        "subnet",
        "security_group",
        "route_table",
    )
    microsoft = azure.load(
        write_cloud_config("azure", {name: name for name in (*detail_keys, "identity")}, region="westeurope")
    )
    assert microsoft.location == "westeurope" and microsoft.useManagedIdentityExtension
    assert (microsoft.resourceGroup, microsoft.vnetName) == ("resource_group", "network")
    assert (microsoft.securityGroupName, microsoft.routeTableName) == ("security_group", "route_table")


def test_nodes_install_the_client_library_of_their_cloud_only() -> None:
    default, amazon = (
        wheel.read_node_package().requirements,
        wheel.read_node_package(("node-aws",)).requirements,
    )
    assert [line.partition("=")[0] for line in amazon if line not in default] == ["boto3"]
