"""The nodes' ports: those of cluster DNS and the gateway, those kept from Services, and their checks."""

import datetime
from pathlib import Path

import msgspec
import pytest
import yaml

from control_plane.api.meta import ObjectKey
from control_plane.cloud_controller_manager.providers.metal import config as metal_config
from control_plane.lib.gateway import ingress_classes, listeners
from control_plane.lib.gateway.references import Problem
from kubeforge import errors
from kubeforge.config import network_plugins
from kubeforge.converge import variables
from kubeforge.inventory import dns_port, load, model
from kubeforge.inventory.features import table as features
from kubeforge.migrations import interface, schedule
from kubeforge.objects import manifests, node_labeling
from kubeforge.preflight import facts, port_conflicts
from kubeforge.state import identity
from kubeforge.state import local as states
from tests.unit.kubeforge.inventories import host_group_yaml, write


def inventory_with(directory: Path, **settings: object) -> model.Inventory:
    hosts = {"control_plane": {"hosts": {"cp1": {"ansible_host": "10.0.0.11"}}}}
    path = directory / "inventory.yml"
    path.write_text(
        yaml.safe_dump({"all": {"vars": {"kubeforge": {"name": "c", **settings}}, "children": hosts}})
    )
    return load.load(path)


def conflicts(inventory: model.Inventory, output: str) -> list[str]:
    bindings = port_conflicts.required_bindings(inventory, inventory.machines[0])
    return list(port_conflicts.describe_port_conflicts(bindings, facts.parse(output).listeners))


@pytest.mark.parametrize(
    ("settings", "is_old", "port"),
    [
        pytest.param({}, False, 10253, id="new"),
        pytest.param({}, True, 53, id="old"),
        pytest.param({"dns": {"port": 10253}}, True, 10253, id="moved"),
        pytest.param({"dns": {"port": 53}}, False, 53, id="moved-back"),
        pytest.param({"component_flags": {"cluster-dns": {"port": "1053"}}}, True, 1053, id="flag"),
        pytest.param({"network": {"plugin": "none"}}, False, 53, id="unknown-plugin"),
        # A cluster that was created without CoreDNS pods does not get them, and the inventory cannot tell.
        pytest.param({"network": {"plugin": "calico"}}, False, 53, id="calico"),
    ],
)
def test_dns_leaves_port_53_only_where_that_is_safe(
    tmp_path: Path, settings, is_old: bool, port: int
) -> None:
    assert dns_port.choose(inventory_with(tmp_path, **settings), predates_setting=is_old) == port


@pytest.mark.parametrize(("old", "new"), [("calico", "kubeforge"), ("kubeforge", "calico")])
def test_dns_is_on_port_53_while_any_node_may_run_calico(tmp_path: Path, old: str, new: str) -> None:
    wanted = inventory_with(tmp_path, network={"plugin": new}, dns={"provider": "kubeforge"})
    name = network_plugins.SETTING
    change = interface.Change(kind=name, old={name: old}, new={name: new})
    ports = [
        dns_port.choose(step.inventory(wanted), predates_setting=False)
        for step in schedule.all_steps([change], wanted)
    ]
    assert ports == [53, 53, 53, 53 if new == "calico" else 10253]


def test_upgrade_keeps_the_dns_port_that_a_cluster_was_created_with(tmp_path: Path) -> None:
    inventory, state = inventory_with(tmp_path), states.ClusterState(tmp_path / "state")
    state.root.mkdir()
    identity.ensure_cluster_identity(state, "c", datetime.datetime.now(datetime.UTC))
    assert variables.cluster_variables(inventory, state)["kubeforge_dns_port"] == 10253
    state.identity_file.write_text('{"id": "1", "name": "c", "created": "", "operator": ""}')
    assert variables.cluster_variables(inventory, state)["kubeforge_dns_port"] == 53


@pytest.mark.parametrize(
    "socket",
    [
        *("port=0.0.0.0:10253", "udp_port=10.0.0.11:10253", "port=[::]:4443"),
        *(f"port=127.0.0.1:{port}" for port in (10248, 10249, 10261, 10262, 10263)),
    ],
)
def test_preflight_reports_a_program_on_a_port_of_our_services(tmp_path: Path, socket: str) -> None:
    (problem,) = conflicts(inventory_with(tmp_path), f"{socket} other.service other")
    assert "is in use by other.service" in problem


def test_dnsmasq_conflicts_only_with_cluster_dns_on_port_53(tmp_path: Path) -> None:
    inventory, dnsmasq = inventory_with(tmp_path), "udp_port=0.0.0.0:53 dnsmasq.service dnsmasq"
    assert conflicts(inventory, dnsmasq) == []
    old = msgspec.structs.replace(inventory, predates_dns_port=True)
    assert conflicts(old, dnsmasq)[0].endswith("stop that program, or set dns.port: 10253")
    assert conflicts(old, "udp_port=127.0.0.53%lo:53 systemd-resolved.service systemd-resolve") == []


def test_preflight_follows_flags_that_move_a_port(tmp_path: Path) -> None:
    flags = {"kube-scheduler": {"secure-port": "4444"}, "kubelet": {"healthz-port": "0"}}
    inventory = inventory_with(tmp_path, component_flags=flags)
    assert conflicts(inventory, "port=*:10259 - other\nport=*:10248 - other") == []
    assert conflicts(inventory, "port=*:4444 - other")


def test_gateway_port_in_use_has_a_remedy_that_works(tmp_path: Path) -> None:
    nginx = "port=0.0.0.0:80 nginx.service nginx"
    (problem,) = conflicts(inventory_with(tmp_path, gateway={"enabled": True}), nginx)
    assert problem.endswith("or set gateway.http_port to a free port")
    assert conflicts(inventory_with(tmp_path, gateway={"enabled": True, "http_port": 8080}), nginx) == []


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"gateway": {"enabled": True, "http_port": 22}}, "reserved for SSH"),
        ({"gateway": {"enabled": True, "https_port": 4443}}, "metrics API"),
        ({"gateway": {"enabled": True, "http_port": 443}}, "is for HTTPS"),
        ({"metal_load_balancer": {"node_addresses": True, "addresses": ["10.0.0.99"]}}, "address pools"),
        ({"metal_load_balancer": {"node_addresses": True}, "proxy_mode": "ipvs"}, "does not work with"),
    ],
)
def test_conflicting_port_settings_are_rejected(tmp_path: Path, settings: dict, message: str) -> None:
    with pytest.raises(errors.ConfigError, match=message):
        inventory_with(tmp_path, **settings)


def test_services_on_node_addresses_leave_the_clusters_ports_alone(tmp_path: Path) -> None:
    inventory = inventory_with(
        tmp_path, metal_load_balancer={"node_addresses": True}, gateway={"enabled": True, "http_port": 8080}
    )
    values = variables.cluster_variables(inventory, states.ClusterState(tmp_path / "state"))
    (tmp_path / "cloud.conf").write_text(values["kubeforge_cloud_config"])
    _, settings = metal_config.load_with_node_addresses(str(tmp_path / "cloud.conf"))
    assert settings is not None
    reserved = {
        (item.protocol, port) for item in settings.reserved_ports for port in range(item.first, item.last + 1)
    }
    machine = inventory.machines[0]
    bound = {
        (item.protocol.upper(), item.port) for item in port_conflicts.required_bindings(inventory, machine)
    }
    assert bound - reserved == {("TCP", 2381)}  # It is on the loopback address.
    assert {("TCP", 22), ("UDP", 30000)} <= reserved
    assert reserved.isdisjoint({("TCP", 80), ("TCP", 53), ("UDP", 53), ("UDP", 443)})
    assert values["kubeforge_gateway"]["mode"] == "nodes"
    assert not features.machines_with(inventory, "metal-load-balancer")


def listener_ports(inventory: model.Inventory) -> listeners.Ports:
    annotations = manifests.template_values(inventory, b"", "", "")["class_annotations"]
    classes = ingress_classes.read(
        [
            {
                "metadata": {"name": "a", "annotations": annotations},
                "spec": {"controller": "kubeforge.io/gateway"},
            }
        ]
    )
    return listeners.Ports(None, classes.ports, classes.reserved_ports)


def test_listeners_cannot_have_the_ports_of_the_gateways_nodes(tmp_path):
    inventory = inventory_with(tmp_path, gateway={"enabled": True}, node_port_range="20000-20999")
    ports, gateway = listener_ports(inventory), ObjectKey("ns", "web")
    for port in (22, 4443, 10253, 20000, 20999):
        with pytest.raises(Problem, match="is reserved"):
            ports.assign_port(gateway, port, "http", None)
    assert [ports.assign_port(gateway, port, "http", None) for port in (80, 53, 30080)] == [80, 53, 30080]


@pytest.mark.parametrize("node_addresses", [True, False])
def test_first_worker_does_not_take_services_off_the_first_nodes_address(tmp_path, node_addresses):
    groups = host_group_yaml("control_plane", "10.0.0.11") + host_group_yaml("workers", "10.0.0.21")
    inventory = load.load(
        write(tmp_path, f"metal_load_balancer: {{node_addresses: {node_addresses}}}", groups)
    )
    labels = node_labeling.node_labels(inventory, inventory.control_plane[0])
    assert labels.keys().isdisjoint(node_labeling.DEDICATED_LABELS) == node_addresses


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        pytest.param(
            {"gateway": {"enabled": True}, "node_port_range": "80-2000"}, [80, 443], id="node-ports"
        ),
        pytest.param(
            {
                "gateway": {"enabled": True, "https_port": 9443},
                "component_flags": {"kube-apiserver": {"secure-port": "443"}},
            },
            [80, 9443],
            id="api-on-443",
        ),
    ],
)
def test_listeners_can_always_have_the_ports_of_ingresses(tmp_path, settings, expected):
    ports, gateway = listener_ports(inventory_with(tmp_path, **settings)), ObjectKey("ns", "web")
    assert [
        ports.assign_port(gateway, 80, "http", None),
        ports.assign_port(gateway, 443, "https", None),
    ] == expected
