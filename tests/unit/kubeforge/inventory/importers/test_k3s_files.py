"""`init --from` for the configuration files of k3s and RKE2, and for their Ansible roles."""

import pytest

from kubeforge.cli import main
from kubeforge.inventory import load
from tests.unit.kubeforge.inventory.importers.installer_files import convert_inventory, listed, write_files

SERVER_LABEL = {"node-role.kubernetes.io/control-plane": "true"}
SERVER = """
    token: s3cret
    write-kubeconfig-mode: 0644
    node-name: nas
    node-ip: 10.0.0.5
    advertise-address: 10.0.0.5
    cluster-cidr: 10.52.0.0/16
    tls-san: k8s.example.com
    disable: [traefik]
    debug: false
    node-label: [disk=fast]
    kubelet-arg: [max-pods=200]
    kube-apiserver-arg: [audit-policy-file=/etc/rancher/k3s/audit.yaml]
    etcd-snapshot-retention: 28
    etcd-s3: true
    etcd-s3-endpoint: s3.example.com:9000
    etcd-s3-bucket: backups
    etcd-s3-folder: /k3s/
    etcd-s3-secret-key: s3cret
    no-such-option: s3cret
"""


def test_a_servers_options_are_imported_or_listed(tmp_path, capsys):
    content = SERVER.replace("etcd-s3: true", "etcd-s3: false")
    inventory, output = convert_inventory("k3s", content, tmp_path, capsys)
    (machine,), settings = inventory.machines, inventory.settings
    assert (machine.name, machine.ssh_host, machine.taints) == ("nas", "10.0.0.5", ())
    assert (machine.labels, machine.kubelet.max_pods) == ({**SERVER_LABEL, "disk": "fast"}, 200)
    assert (str(settings.pod_cidr), str(settings.service_cidr)) == ("10.52.0.0/16", "10.43.0.0/16")
    assert (settings.api.extra_sans, settings.datastore) == (("k8s.example.com",), "sqlite")
    assert (settings.backup.schedule, settings.backup.keep) == ("0 */12 * * *", 28)
    assert settings.metal_load_balancer.node_addresses and not settings.gateway.enabled
    assert listed(output) == {
        *("token", "write-kubeconfig-mode", "no-such-option"),
        *("etcd-s3-endpoint", "etcd-s3-bucket", "etcd-s3-folder", "etcd-s3-secret-key"),
    }
    assert "audit-policy-file is /etc/rancher/k3s/audit.yaml, where the uninstall script" in output


def test_snapshots_in_s3_become_backups_without_their_keys(tmp_path, capsys):
    write_files(tmp_path, {"config.yaml": SERVER})
    assert main.run(["init", "--from", "k3s", str(tmp_path), "-o", str(tmp_path / "out.yml")]) == 0
    text = (tmp_path / "out.yml").read_text()
    assert "s3://backups/k3s\n" in text and "https://s3.example.com:9000" in text
    assert "s3cret" not in text + capsys.readouterr().out


@pytest.mark.parametrize("argument", ["config.yaml", "config.yaml.d", "."])
@pytest.mark.parametrize("has_main_file", [True, False])
def test_drop_in_files_replace_or_append_in_order(argument, has_main_file, tmp_path):
    first = "config.yaml" if has_main_file else "config.yaml.d/00.yaml"
    files = {
        "config.yaml.d/20.yml": "node-label+: c=3\ncluster-domain: last.example",
        "config.yaml.d/10.yaml": '{"node-label+": ["b=2"], "tls-san": ["new.example"]}',
        "config.yaml.d/30.yaml.bak": "cluster-domain: ignored.example",
        "config.yaml.d/40.yaml": "# empty",
        first: "node-label: [a=1]\ntls-san: [old.example]\ncluster-domain: first.example",
        "registries.yaml": 'mirrors: {docker.io: {endpoint: [m.example]}, "*": }',
    }
    write_files(tmp_path, files)
    assert main.run(["init", "--from", "k3s", str(tmp_path / argument), "-o", str(tmp_path / "out")]) == 0
    inventory = load.load(tmp_path / "out")
    assert inventory.machines[0].labels == {**SERVER_LABEL, "a": "1", "b": "2", "c": "3"}
    settings = inventory.settings
    assert (settings.api.extra_sans, settings.cluster_domain) == (("new.example",), "last.example")
    assert {name: entry.mirrors for name, entry in settings.registries.items()} == {
        "docker.io": ("https://m.example",)
    }


def test_an_agents_file_gives_a_worker_and_its_server(tmp_path, capsys):
    content = "server: https://10.0.0.1:6443\nnode-ip: 10.0.0.2\nnode-taint: [gpu=true:NoSchedule]"
    inventory, output = convert_inventory("k3s", content, tmp_path, capsys)
    assert [machine.address for machine in inventory.control_plane] == ["10.0.0.1"]
    assert [(machine.address, len(machine.taints)) for machine in inventory.workers] == [("10.0.0.2", 1)]
    assert "convert the file of a server" in output


def test_a_joining_server_gets_etcd(tmp_path, capsys):
    content = "server: https://10.0.0.1:6443\ntls-san: [a.example]"
    inventory, output = convert_inventory("k3s", content, tmp_path, capsys)
    assert (inventory.settings.datastore, inventory.workers) == ("etcd", ())
    assert "add 10.0.0.1 to the group control_plane" in output and "is an example address" in output


def test_ipvs_is_kept_and_service_lb_is_listed(tmp_path, capsys):
    inventory, output = convert_inventory("k3s", "kube-proxy-arg: [proxy-mode=ipvs]", tmp_path, capsys)
    assert inventory.settings.proxy_mode == "ipvs" and "ServiceLB" in listed(output)


@pytest.mark.parametrize(
    ("content", "plugin", "classes"),
    [
        ("", "kubeforge", ["nginx"]),
        ("cni: [multus, cilium]\ningress-controller: traefik", "cilium", ["traefik"]),
        ("cni: calico\ningress-controller: none", "calico", []),
        ("disable: [rke2-canal, rke2-ingress-nginx, rke2-snapshot-controller]", "none", []),
    ],
)
def test_rke2_keeps_its_own_defaults(content, plugin, classes, tmp_path, capsys):
    inventory, output = convert_inventory("rke2", f"profile: cis\n{content}", tmp_path, capsys)
    settings, gateway = inventory.settings, inventory.settings.gateway
    assert (settings.network.plugin, settings.datastore, settings.hardening) == (plugin, "etcd", "restricted")
    assert [*gateway.classes, *["nginx"] * gateway.nginx_class] == classes and gateway.enabled == bool(
        classes
    )
    assert not settings.metal_load_balancer.node_addresses and not settings.node_storage.classes
    assert listed(output) == ({"cni", "Traefik"} if "multus" in content else set())


@pytest.mark.parametrize(
    ("kind", "content", "remedy"),
    [
        ("k3s", "k3s_cluster: {children: {server: {hosts: {a: }}}}", "--from k3s-ansible"),
        ("rke2", "rke2_version: v1\nrke2_cni: canal", "--from rke2-ansible"),
        ("k3s", "apiVersion: v1\nkind: Config", "/etc/rancher/k3s/config.yaml"),
        ("k3s", "mirrors: {}", "convert config.yaml"),
        ("k3s", "- disable", "not a mapping"),
        ("k3s", "debug: true\n---\ndisable: traefik", "merge them"),
        ("k3s-ansible", "cluster-cidr: 10.52.0.0/16\ntls-san: [a.example]", "--from k3s"),
    ],
)
def test_another_kind_of_file_is_rejected_with_the_remedy(kind, content, remedy, tmp_path, capsys):
    write_files(tmp_path, {"in.yaml": content})
    assert main.run(["init", "--from", kind, str(tmp_path / "in.yaml"), "-o", str(tmp_path / "out")]) == 3
    assert remedy in " ".join(capsys.readouterr().err.split()) and not (tmp_path / "out").exists()


ROLES = {
    "xanmanning": """
        k3s_cluster:
          hosts: {a: {ansible_host: 10.0.0.1, k3s_control_node: true}, b: {ansible_host: 10.0.0.2}}
          vars:
            k3s_registration_address: 10.0.0.1
            k3s_server: {cluster-cidr: 10.52.0.0/16, disable: [traefik]}
            k3s_agent: {node-label: [x=y]}
    """,
    "xanmanning-first-host": """
        pis:
          hosts: {a: {ansible_host: 10.0.0.1}, b: {ansible_host: 10.0.0.2}}
          vars:
            k3s_server: {cluster-cidr: 10.52.0.0/16, disable: [traefik]}
            k3s_agent: {node-label: [x=y]}
    """,
    "rlex": """
        k3s_master: {hosts: {a: {ansible_host: 10.0.0.1}}}
        k3s_agent: {hosts: {b: {ansible_host: 10.0.0.2}}}
        all:
          vars:
            k3s_master_disable: [traefik]
            k3s_master_extra_args: [--cluster-cidr 10.52.0.0/16]
            k3s_agent_extra_config: {node-label: [x=y]}
    """,
    "one-variable-for-each-option": """
        k3s-masters: {hosts: {a: {ansible_host: 10.0.0.1}}}
        k3s-agents: {hosts: {b: {ansible_host: 10.0.0.2}}}
        all: {vars: {k3s_cluster_cidr: 10.52.0.0/16, k3s_disable: traefik, k3s_node_labels: [x=y]}}
    """,
    "rke2-lablabs": """
        masters: {hosts: {a: {ansible_host: 10.0.0.1}}}
        workers: {hosts: {b: {ansible_host: 10.0.0.2}}}
        all:
          vars:
            rke2_cluster_cidr: [10.52.0.0/16]
            rke2_server_options: ["disable: [rke2-ingress-nginx]"]
            k8s_node_label: [x=y]
    """,
    "rke2-ansible": """
        rke2_servers: {hosts: {a: {ansible_host: 10.0.0.1}}, vars: {group_rke2_config: {
          cluster-cidr: 10.52.0.0/16, disable: rke2-ingress-nginx}}}
        rke2_agents: {hosts: {b: {ansible_host: 10.0.0.2, host_rke2_config: {node-label: [x=y]}}}}
    """,
}


@pytest.mark.parametrize("role", ROLES)
def test_the_variables_of_each_role_are_imported(role, tmp_path, capsys):
    kind = "rke2-ansible" if role.startswith("rke2") else "k3s-ansible"
    inventory, output = convert_inventory(kind, ROLES[role], tmp_path, capsys)
    assert [machine.name for machine in inventory.control_plane] == ["a"]
    assert [(machine.name, machine.labels) for machine in inventory.workers] == [("b", {"x": "y"})]
    settings = inventory.settings
    assert (str(settings.pod_cidr), settings.gateway.enabled, settings.api.host) == (
        "10.52.0.0/16",
        False,
        "",
    )
    assert listed(output) == set()


def test_an_option_that_needs_facts_does_not_hide_the_others(tmp_path, capsys):
    content = ROLES["xanmanning"].replace(
        "disable:", 'node-ip: "{{ ansible_default_ipv4.address }}", disable:'
    )
    inventory, output = convert_inventory("k3s-ansible", content, tmp_path, capsys)
    assert str(inventory.settings.pod_cidr) == "10.52.0.0/16" and listed(output) == {"k3s_server.node-ip"}


def test_the_virtual_ip_of_an_rke2_role_is_kept(tmp_path, capsys):
    content = """
        masters:
          hosts: {10.0.0.1: , 10.0.0.2: , 10.0.0.3: }
          vars: {rke2_ha_mode: true, rke2_api_ip: 10.0.0.9}
    """
    api = convert_inventory("rke2-ansible", content, tmp_path, capsys)[0].settings.api
    assert (str(api.vip), api.host) == ("10.0.0.9", "")


def test_the_cni_plugin_of_the_fork_with_kube_vip_is_kept(tmp_path, capsys):
    content = """
        master:
          hosts: {10.0.0.1: }
          vars: {cilium_iface: eth0, extra_server_args: --flannel-backend=none}
    """
    assert convert_inventory("k3s-ansible", content, tmp_path, capsys)[0].settings.network.plugin == "cilium"


def test_arguments_survive_an_interface_from_facts_and_aliases_become_node_names(tmp_path, capsys):
    content = """
        master:
          hosts: {Pi_1: {ansible_host: 10.0.0.1}}
          vars:
            flannel_iface: "{{ ansible_facts.default_ipv4.interface }}"
            extra_server_args: "--flannel-iface={{ flannel_iface }} --flannel-ipv6-masq --disable traefik"
    """
    inventory, output = convert_inventory("k3s-ansible", content, tmp_path, capsys)
    assert not inventory.settings.gateway.enabled and listed(output) == {"flannel_iface"}
    assert [(machine.name, machine.ssh_host) for machine in inventory.machines] == [("pi-1", "10.0.0.1")]
