"""What is read from the inventory, and what is rejected with which error line."""

import textwrap
from pathlib import Path

import pytest

from kubeforge import errors
from kubeforge.converge import variables
from kubeforge.inventory import load, model
from kubeforge.state import local as states
from tests.unit.kubeforge.inventories import host_group_yaml, load_errors, write

SHIPPED = Path(__file__).parents[4] / "inventories"


def test_six_local_machines_use_stacked_etcd_and_load_balancer() -> None:
    inventory = load.load(SHIPPED / "local.yml")
    assert [machine.name for machine in inventory.etcd] == ["cp1", "cp2", "cp3"]
    assert inventory.api_url == "https://10.77.0.10:6443"
    assert [machine.name for machine in inventory.cluster] == ["cp1", "cp2", "cp3", "w1", "w2"]
    assert inventory.node_taints(inventory.control_plane[0]) == (model.CONTROL_PLANE_TAINT,)
    assert inventory.node_taints(inventory.workers[0]) == ()


def test_single_node_has_no_etcd_load_balancer_or_taint() -> None:
    inventory = load.load(SHIPPED / "single.yml")
    assert (inventory.etcd, inventory.load_balancer) == ((), ())
    assert inventory.api_url == "https://10.79.0.11:6443"
    assert inventory.node_taints(inventory.machines[0]) == ()


def test_control_plane_serves_vip_without_load_balancer_group(
    tmp_path: Path,
) -> None:
    three = host_group_yaml("control_plane", "192.0.2.11", "192.0.2.12", "192.0.2.13")
    inventory = load.load(write(tmp_path, "api: {vip: 192.0.2.9}", three))
    assert inventory.load_balancer == inventory.control_plane
    assert inventory.api_host == "192.0.2.9"


def test_dual_stack_cidrs_and_addresses_are_parsed_in_upstream_format(tmp_path: Path) -> None:
    networks = "pod_cidr: '10.1.0.0/16, fd00:1::/56'\nservice_cidr: ['10.96.0.0/12', 'fd00:2::/112']"
    machine = "control_plane: {hosts: {cp1: {kubeforge_address: '192.0.2.1,2001:db8::1'}}}"
    inventory = load.load(write(tmp_path, networks, machine))
    assert str(inventory.settings.pod_cidr) == "10.1.0.0/16,fd00:1::/56"
    assert str(inventory.settings.service_cidr) == "10.96.0.0/12,fd00:2::/112"
    assert (inventory.machines[0].address, inventory.machines[0].second) == ("192.0.2.1", "2001:db8::1")
    assert str(inventory.kubernetes_service_ip) == "10.96.0.1"


def test_ipv6_only_cluster_is_accepted(tmp_path: Path) -> None:
    machine = "control_plane: {hosts: {cp1: {ansible_host: '2001:db8::1'}}}"
    settings = "pod_cidr: fd00:1::/56\nservice_cidr: fd00:2::/112\ngateway: {enabled: true}"
    ipv6_only = load.load(write(tmp_path, settings, machine))
    assert (ipv6_only.api_url, str(ipv6_only.dns_service_ip)) == ("https://[2001:db8::1]:6443", "fd00:2::a")
    cluster_vars = variables.cluster_variables(ipv6_only, states.ClusterState(tmp_path / "state"))
    assert cluster_vars["kubeforge_node_cidr_mask_size"] == 64, (
        "the controller manager has one size for one family"
    )


def test_ipv6_primary_dual_stack_cluster_is_accepted(tmp_path: Path) -> None:
    settings = "pod_cidr: fd00:1::/56,10.1.0.0/16\nservice_cidr: fd00:2::/112,10.96.0.0/12"
    machine = "control_plane: {hosts: {cp1: {kubeforge_address: '2001:db8::1,192.0.2.1'}}}"
    inventory = load.load(write(tmp_path, settings, machine))
    assert (inventory.machines[0].address, inventory.machines[0].second) == ("2001:db8::1", "192.0.2.1")
    assert (inventory.api_url, str(inventory.dns_service_ip)) == ("https://[2001:db8::1]:6443", "fd00:2::a")
    cluster_vars = variables.cluster_variables(inventory, states.ClusterState(tmp_path / "state"))
    assert cluster_vars["kubeforge_pod_cidr"] == "fd00:1::/56,10.1.0.0/16"
    masks = [cluster_vars[f"kubeforge_node_cidr_mask_size{family}"] for family in ("", "_ipv6")]
    assert masks == [24, 64]


def test_local_pool_machines_get_dual_stack_addresses_ipv6_first(tmp_path: Path) -> None:
    local = "{network: 'fd00:77::/64,10.77.0.0/24', pools: [{name: w, count: 1}]}"
    settings = (
        f"provider: local\nlocal: {local}\n"
        "pod_cidr: fd00:1::/56,10.1.0.0/16\nservice_cidr: fd00:2::/112,10.96.0.0/12"
    )
    machine = "control_plane: {hosts: {cp1: {ansible_host: 'fd00:77::11'}}}"
    inventory = load.load(write(tmp_path, settings, machine))
    assert [machine.address for machine in inventory.machines] == ["fd00:77::11", "fd00:77::fe"]


def test_ranges_nested_groups_and_variable_files_are_read_as_ansible_does(tmp_path: Path) -> None:
    children = """
        control_plane: {hosts: {cp1: {ansible_host: 192.0.2.11}}}
        workers:
          vars: {ansible_user: admin, ansible_port: 2222}
          children:
            rack1:
              vars: {ansible_user: rack}
              hosts: {"w[1:2]": {}}
    """
    (tmp_path / "host_vars").mkdir()
    (tmp_path / "host_vars" / "w2.yml").write_text("ansible_port: 22\nkubeforge_node_labels: {disk: fast}\n")
    addresses = {"w1": "192.0.2.21", "w2": "192.0.2.22"}
    inventory = load.load(write(tmp_path, children=children), resolve=addresses.__getitem__)
    first, second = inventory.workers
    assert (first.name, first.address, first.ssh_user, first.ssh_port) == ("w1", "192.0.2.21", "rack", 2222)
    assert (second.ssh_port, dict(second.labels)) == (22, {"disk": "fast"})


@pytest.mark.parametrize(
    ("settings", "children", "expected"),
    [
        pytest.param(
            "pod_cdir: 10.1.0.0/16", "", "pod_cdir: unknown key; did you mean pod_cidr?", id="unknown"
        ),
        pytest.param("pki: {algoritm: x}", "", "did you mean algorithm?", id="unknown-deep"),
        pytest.param("datastore: mysql", "", "use one of: etcd, sqlite", id="choice"),
        pytest.param("pod_cidr: 10.244.0.1/16", "", "its host bits are set", id="host-bits"),
        pytest.param(
            "pod_cidr: fd00:1::/56\nservice_cidr: fd00:2::/112",
            "",
            "is not in the IP family of pod_cidr",
            id="machine-of-ipv4",
        ),
        pytest.param(
            "pod_cidr: 'fd00:1::/56,10.1.0.0/16'",
            "",
            "this is IPv4, but pod_cidr is IPv6 and IPv4; give both the same IP families, in the same order",
            id="another-order",
        ),
        pytest.param(
            "provider: local\npod_cidr: 'fd00:1::/56,10.1.0.0/16'\nservice_cidr: 'fd00:2::/112,10.96.0.0/12'",
            host_group_yaml("control_plane", "10.77.0.11"),
            "10.77.0.0/24 gives machines IPv4 and IPv6, but pod_cidr is IPv6 and IPv4; "
            "use a network like fd00:77::/64,10.77.0.0/24",
            id="local-network-in-another-order",
        ),
        pytest.param(
            "provider: local\nlocal: {network: 'fd00:77::/64,10.77.0.0/24'}\n"
            "pod_cidr: 'fd00:1::/56,10.1.0.0/16'\nservice_cidr: 'fd00:2::/112,10.96.0.0/12'",
            "control_plane: {hosts: {cp1: {ansible_host: 'fd00:77::101'}}}",
            "fd00:77::101 is not within fd00:77::2-fd00:77::fe, for which fd00:77::/64,10.77.0.0/24 has two",
            id="no-place-in-the-second-network",
        ),
        pytest.param(
            "api: {vip: 'fd00:9::9'}", "", "fd00:9::9 is not in the IP family of pod_cidr 10.244", id="vip"
        ),
        pytest.param("pod_cidr: '10.1.0.0/16,10.2.0.0/16'", "", "one network of each IP family", id="twice"),
        pytest.param(
            "pod_cidr: '10.1.0.0/16,fd00:1::/56'",
            "",
            "this is IPv4, but pod_cidr is IPv4 and IPv6",
            id="one-of-two",
        ),
        pytest.param(
            "pod_cidr: '10.1.0.0/16,fd00:1::/56'\nservice_cidr: '10.96.0.0/12,fd00::/112'\n"
            "network: {plugin: calico}",
            "",
            "IPv6 is not supported with calico yet",
            id="ipv6-in-another-plug-in",
        ),
        pytest.param(
            "pod_cidr: '10.1.0.0/16,fd00::/56'\nservice_cidr: '10.96.0.0/12,fd00::/112'",
            "",
            "fd00::/112 overlaps pod_cidr fd00::/56",
            id="ipv6-overlap",
        ),
        pytest.param("log_verbosity: 11", "", "expected int <= 10, found 11", id="bound"),
        pytest.param("pki: {leaf_lifetime: soon}", "", "write it like 365d", id="duration"),
        pytest.param("provider: aws", "", "aws needs a region; set cloud.region", id="cloud"),
        pytest.param("kubernetes_version: 1.36.0", "", "installs Kubernetes 1.37", id="version"),
        pytest.param("pod_cidr: 10.96.0.0/16", "", "overlaps pod_cidr", id="overlap"),
        pytest.param("pod_cidr: 192.0.2.0/24", "", "is inside pod_cidr", id="machine-in-pods"),
        pytest.param(
            "datastore: sqlite",
            host_group_yaml("etcd", "192.0.2.31"),
            "datastore is sqlite",
            id="sqlite-etcd",
        ),
        pytest.param(
            "component_flags: {kube-apiservr: {v: '2'}}", "", "did you mean kube-apiserver?", id="component"
        ),
        pytest.param(
            "component_flags: {kubelet: {runonce: 'true'}}",
            "",
            "component_flags.kubelet.runonce: runOnce: True is not supported by KubeForge",
            id="flag",
        ),
        pytest.param(
            "", "workers: {hosts: {w1: {ansible_host: 192.0.2.5}}}", "no control-plane machine", id="none"
        ),
        pytest.param("", "controlplane: {hosts: {x: {}}}", "did you mean control_plane?", id="group"),
        pytest.param(
            "api: {vip: 192.0.2.9}",
            host_group_yaml("control_plane", "192.0.2.11", "192.0.2.12"),
            "2 etcd members tolerate no more failures than 1",
            id="even-members",
        ),
        pytest.param(
            "",
            host_group_yaml("control_plane", "192.0.2.1", "192.0.2.2", "192.0.2.3"),
            "need one shared address; set api.vip",
            id="vip",
        ),
        pytest.param(
            "provider: libvirt\nlibvirt: {network: 192.0.2.0/24}\napi: {vip: 192.0.2.1}",
            host_group_yaml("control_plane", "192.0.2.11", "192.0.2.12", "192.0.2.13"),
            "192.0.2.1 is the address of the VMs' router",
            id="vip-of-router",
        ),
        pytest.param(
            "",
            host_group_yaml("control_plane", "192.0.2.1") + host_group_yaml("workers", "192.0.2.1"),
            "already belongs to cp1",
            id="duplicate-address",
        ),
        pytest.param(
            "pod_cidr: 10.244.0.0/24",
            host_group_yaml("control_plane", "192.0.2.1") + host_group_yaml("workers", "192.0.2.2"),
            "is large enough for 1 nodes",
            id="pod-space",
        ),
        pytest.param(
            "",
            "control_plane: {hosts: {cp1: {ansible_host: 192.0.2.1, kubeforge_adress: x}}}",
            "did you mean kubeforge_address?",
            id="host-variable",
        ),
        pytest.param(
            "", "control_plane: {hosts: {CP1: {ansible_host: 192.0.2.1}}}", "not a valid node name", id="name"
        ),
        pytest.param(
            "", "control_plane: {hosts: {cp1: {}}}", "set the machine's ansible_host", id="unresolved"
        ),
    ],
)
def test_invalid_inventory_gives_one_line_error(
    tmp_path: Path, settings: str, children: str, expected: str
) -> None:
    message = load_errors(write(tmp_path, settings, _with_control_plane(children)))
    assert expected in message
    assert len([line for line in message.splitlines() if expected in line]) == 1


def _with_control_plane(children: str) -> str:
    if children.startswith(("etcd", "load_balancer")):
        return host_group_yaml("control_plane", "192.0.2.11") + children
    return children


def test_equivalent_yaml_spellings_give_same_settings(tmp_path: Path) -> None:
    texts = """
        api: {port: "8443"}
        metrics_server: "no"
        component_flags: {kubelet: {max-pods: 50, v: "3"}}
    """
    settings = load.load(write(tmp_path, textwrap.dedent(texts))).settings
    assert (settings.api.port, settings.metrics_server) == (8443, False)
    assert settings.component_flags == {"kubelet": {"max-pods": "50", "v": "3"}}
    assert "1.30 is not supported" in load_errors(write(tmp_path, "kubernetes_version: 1.30"))


def test_all_inventory_errors_are_reported_with_line_numbers(tmp_path: Path) -> None:
    path = write(tmp_path, "pod_cdir: x\nlog_verbosity: many\nprovider: none")
    lines = load_errors(path).splitlines()
    assert lines[0].startswith(f"{path}:5: all.vars.kubeforge.pod_cdir:")
    assert lines[1].startswith(f"{path}:6: all.vars.kubeforge.log_verbosity:")


def test_duplicate_inventory_key_is_rejected(tmp_path: Path) -> None:
    assert "duplicate key" in load_errors(write(tmp_path, "log_verbosity: 1\nlog_verbosity: 2"))


def test_missing_inventory_file_hints_at_init(tmp_path: Path) -> None:
    with pytest.raises(errors.ConfigError, match="the inventory does not exist") as raised:
        load.load(tmp_path / "none.yml")
    assert "kubeforge init" in raised.value.hint
