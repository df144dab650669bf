"""`init --from` generates inventories from kubespray, kubeadm and k0sctl files."""

from pathlib import Path

import pytest

from kubeforge.cli import main
from kubeforge.inventory import model
from tests.unit.kubeforge.inventory.importers.installer_files import K0SCTL, KUBEADM, convert_inventory

KUBESPRAY = """
    [kube_control_plane]
    node1 ansible_host=10.2.0.1 ip=10.3.0.1 ansible_become_password=s3cret
    [etcd:children]
    kube_control_plane
    [kube_node]
    node1
    node2 ansible_host=10.2.0.2 ip=10.3.0.2
    [all:vars]
    ansible_user=ubuntu
    kube_pods_subnet=10.5.0.0/16
    kube_network_plugin=calico
    kube_proxy_mode=iptables
    docker_version=latest
"""


def test_k0sctl_hosts_and_settings_are_imported(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    inventory, output = convert_inventory("k0sctl", K0SCTL, tmp_path, capsys)
    settings = inventory.settings
    assert [machine.name for machine in inventory.machines] == ["cp1", "both", "cp3", "w1"]
    controller, controller_worker, _, worker = inventory.machines
    assert (controller.ssh_user, controller.taints, controller_worker.taints, controller_worker.address) == (
        "root",
        None,
        (model.CONTROL_PLANE_TAINT,),
        "10.1.0.2",
    )
    assert worker.variables["ansible_ssh_common_args"] == "-o ProxyJump=jump@10.0.0.9:2222"
    assert dict(worker.labels) == {"disk": "fast", "tier": "web"}
    assert worker.taints == ({"key": "dedicated", "value": "gpu", "effect": "NoSchedule"},)
    assert (settings.name, inventory.api_url, str(settings.pod_cidr)) == (
        "shop",
        "https://lb.example:8443",
        "10.5.0.0/16",
    )
    assert settings.proxy_mode == "iptables"
    assert settings.component_flags == {"kube-controller-manager": {"node-monitor-period": "2s"}}
    for name in (
        "spec.hosts[3].openSSH.options",
        "spec.hosts[4].installFlags.debug",
        "spec.network.provider",
    ):
        assert name in output


def test_k0s_helm_charts_are_imported_as_addons(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    inventory, output = convert_inventory("k0sctl", K0SCTL, tmp_path, capsys)
    first, second = inventory.settings.addons
    assert (first.name, first.namespace, first.timeout.total_seconds()) == ("first", "edge", 1200)
    assert (first.chart.repository, first.chart.name) == ("https://charts.example", "proxy")
    assert first.chart.values == {"replicas": 2, "summary": "{{ $labels.pod }}"}
    assert (second.chart.repository, second.chart.name, second.chart.version) == ("", "private/app", "1.2.3")
    assert "helm repo add" in output and "s3cret" not in (tmp_path / "ours.yml").read_text()


def test_kubeadm_config_documents_are_merged_into_one_inventory(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    inventory, output = convert_inventory("kubeadm", KUBEADM, tmp_path, capsys)
    settings = inventory.settings
    (first,), (etcd,) = inventory.control_plane, inventory.etcd
    assert (first.name, first.address, dict(first.labels), first.taints) == (
        "first",
        "10.100.0.1",
        {"disk": "fast"},
        (),
    )
    assert (etcd.address, inventory.api_url) == ("10.100.0.10", "https://api.example:8443")
    assert (settings.name, settings.cluster_domain, settings.pki.algorithm, settings.proxy_mode) == (
        "shop",
        "shop.local",
        "ecdsa-p384",
        "ipvs",
    )
    assert first.kubelet.max_pods == 200
    assert settings.component_flags == {
        "kubelet": {"v": "4"},
        "kube-apiserver": {"profiling": "false"},
    }
    for name in (
        "kubernetesVersion",
        "apiServer.extraVolumes",
        "etcd.external.caFile",
        "other machines",
    ):
        assert name in output


def test_import_lists_machine_without_address_as_todo(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    source, target = tmp_path / "kubeadm.yml", tmp_path / "ours.yml"
    source.write_text("apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\n")
    assert main.run(["init", "--from", "kubeadm", str(source), "-o", str(target)]) == 0
    to_do = capsys.readouterr().out.partition("Still to do:")[2]
    assert "cp1: 192.0.2.11 is an example address" in to_do


def test_kubespray_inventory_is_imported_without_passwords(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    inventory, output = convert_inventory("kubespray", KUBESPRAY, tmp_path, capsys)
    assert [(machine.name, machine.groups, machine.address) for machine in inventory.machines] == [
        ("node1", ("control_plane", "workers"), "10.3.0.1"),
        ("node2", ("workers",), "10.3.0.2"),
    ]
    assert inventory.machines[0].ssh_user == "ubuntu"
    assert (str(inventory.settings.pod_cidr), inventory.settings.proxy_mode) == ("10.5.0.0/16", "iptables")
    assert "kube_proxy_mode" not in output
    assert "s3cret" not in (tmp_path / "ours.yml").read_text()
    for name in (
        "ansible_become_password: not copied",
        "kube_network_plugin: ",
        "docker_version",
    ):
        assert name in output


def test_import_rejects_file_of_wrong_kind(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "a.yml"
    file.write_text("kind: Pod\n")
    for arguments, expected in (
        (["kubeadm", str(file)], "not a kubeadm file"),
        (["kubspray", str(file)], "did you mean kubespray?"),
        (["k0sctl"], "--from k0sctl needs the file to convert"),
    ):
        assert main.run(["init", "-o", str(tmp_path / "new.yml"), "--from", *arguments]) == 3
        assert expected in capsys.readouterr().err


K3S_WITH_KUBE_VIP = """
    all:
      children:
        master: {hosts: {10.0.0.1: {}, 10.0.0.2: {}, 10.0.0.3: {}}}
        node: {hosts: {10.0.0.4: {}}}
      vars:
        ansible_user: "{{ missing_user }}"
        apiserver_endpoint: 10.0.0.9
        k3s_node_ip: "{{ ansible_facts['eth0']['ipv4']['address'] }}"
        extra_server_args: "--node-ip={{ k3s_node_ip }} --disable traefik --tls-san {{ apiserver_endpoint }}"
        extra_agent_args: "{{ missing_arguments }}"
        metal_lb_ip_range: 10.0.0.80-10.0.0.90
"""


def test_k3s_groups_master_and_node_are_imported_and_unevaluable_values_listed(tmp_path, capsys):
    inventory, output = convert_inventory("k3s-ansible", K3S_WITH_KUBE_VIP, tmp_path, capsys)
    settings = inventory.settings
    assert (len(inventory.control_plane), [machine.address for machine in inventory.workers]) == (
        3,
        ["10.0.0.4"],
    )
    assert (str(settings.api.vip), settings.metal_load_balancer.addresses) == (
        "10.0.0.9",
        ("10.0.0.80-10.0.0.90",),
    )
    assert not settings.gateway.enabled and "ServiceLB" not in output
    for name in ("ansible_user", "k3s_node_ip", "extra_agent_args"):
        assert f"{name}: cannot be evaluated" in output


def test_k3s_manifests_find_their_classes_and_load_balancer(tmp_path, capsys):
    content = "server: {hosts: {10.0.0.1: {}}}"
    inventory, output = convert_inventory("k3s-ansible", content, tmp_path, capsys)
    settings = inventory.settings
    assert (settings.gateway.classes, settings.node_storage.classes) == (("traefik",), ("local-path",))
    assert settings.metal_load_balancer.node_addresses and "Middlewares" in output


def test_kubespray_metallb_ip_range_is_imported_although_other_values_cannot_be_evaluated(tmp_path, capsys):
    content = """
        all:
          children:
            kube_control_plane:
              hosts: {one: {ansible_host: 10.0.0.1, ip: "{{ ansible_default_ipv4.address }}"}}
          vars:
            dns_domain: "{{ missing }}"
            metallb_enabled: true
            metallb_ip_range: [10.0.0.50-10.0.0.59]
            metallb_additional_address_pools:
              extra_pool: {ip_range: [10.0.0.60/30], protocol: layer2, auto_assign: false}
    """
    inventory, output = convert_inventory("kubespray", content, tmp_path, capsys)
    balancer = inventory.settings.metal_load_balancer
    assert balancer.addresses == ("10.0.0.50-10.0.0.59",) and "metallb_" not in output
    assert [(pool.name, pool.auto_assign) for pool in balancer.pools] == [("extra-pool", False)]
    assert "dns_domain: cannot be evaluated" in output and "ip: cannot be evaluated" in output


def test_kubeadm_etcd_url_of_any_scheme_becomes_an_address(tmp_path, capsys):
    endpoints = '"http://10.100.0.10:2379", "http://127.0.0.1:2379", "unix:///run/etcd.sock"'
    content = KUBEADM.replace('"https://10.100.0.10:2379"', endpoints)
    inventory, output = convert_inventory("kubeadm", content, tmp_path, capsys)
    assert [machine.ssh_host for machine in inventory.etcd] == ["10.100.0.10"]
    assert "always serves HTTPS" in output and output.count("it names no machine") == 2


def test_k0sctl_private_interface_is_explained_unless_the_address_is_known(tmp_path, capsys):
    content = K0SCTL.replace("- role: controller", "- privateInterface: eth1\n          role: controller")
    output = " ".join(convert_inventory("k0sctl", content, tmp_path, capsys)[1].split())
    assert "[1].privateInterface: set this machine's kubeforge_address to its address on eth1" in output
    assert "[2].privateInterface" not in output and "no equivalent" not in output


@pytest.mark.parametrize(
    ("kind", "content", "note"),
    [
        ("k3s-ansible", "[k3s_server]\n10.0.0.1\n[k3s_agent]\n10.0.0.2", ""),
        ("k3s-ansible", "server: {hosts: {10.0.0.1: {}}, vars: {a: 1, a: 2}}", "duplicate key"),
        ("k3s-ansible", "server: {hosts: {10.0.0.1: {}}, other: {}}", "other"),
        ("kubespray", "[kube_control_plane]\none ip=10.0.0.1\n[controlplane]\ntwo", "controlplane"),
        ("kubespray", "[kube_control_plane]\none ip=10.0.0.1 node_taints=word", "is not a taint"),
    ],
)
def test_what_ansible_accepts_is_converted_with_a_note(tmp_path, capsys, kind, content, note):
    inventory, output = convert_inventory(kind, content, tmp_path, capsys)
    assert [machine.address for machine in inventory.control_plane] == ["10.0.0.1"]
    assert note in output
