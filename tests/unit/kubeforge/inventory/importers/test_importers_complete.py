"""Importers carry over or list every value."""

import copy
import textwrap
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest
import yaml

from kubeforge import errors
from kubeforge.cli import main
from kubeforge.config import dns
from kubeforge.inventory import load, model
from kubeforge.inventory.importers import corefile, k0sctl, kubeadm, kubespray
from kubeforge.inventory.importers.result import Imported
from kubeforge.inventory.importers.tracking import TrackedValue
from tests.unit.kubeforge.inventory.importers import installer_files as basic
from tests.unit.kubeforge.inventory.importers.installer_files import convert_inventory

Capture = pytest.CaptureFixture[str]
K0SCTL = """
kind: cluster
spec:
  hosts:
    - {role: controller+worker, ssh: {address: 10.0.0.11}}
    - {role: controller+worker, noTaints: true, ssh: {address: 10.0.0.12}}
    - {role: controller, ssh: {address: 10.0.0.13}}
    - role: worker
      ssh: {address: 10.0.0.21}
      installFlags: [--labels=disk=fast, --labels=rack=a, '--kubelet-extra-args="--max-pods=50 --v=5"']
    - {role: worker, reset: true, ssh: {address: 10.0.0.22}}
  k0s:
    config:
      spec:
        network:
          provider: calico
          calico: {mode: vxlan}
          dualStack: {enabled: true, IPv6podCIDR: "2001:db8:1::/56", IPv6serviceCIDR: "2001:db8:2::/112"}
          controlPlaneLoadBalancing:
            enabled: true
            keepalived: {vrrpInstances: [{virtualIPs: [10.0.0.9/24, 10.0.0.8/24], authPass: s3cret}]}
"""
KUBEADM = """
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: 10.0.0.11}
nodeRegistration:
  name: cp
  taints: [{key: a, value: b, effect: NoSchedule}]
  kubeletExtraArgs: [{name: node-ip, value: 10.0.0.11}, {name: v, value: "5"}]
---
kind: ClusterConfiguration
apiServer:
  extraArgs:
    - {name: service-account-issuer, value: "https://new.example.org"}
    - {name: service-account-issuer, value: "https://old.example.org"}
    - {name: advertise-address, value: 10.0.0.11}
    - {name: no-such-flag, value: "1"}
---
kind: JoinConfiguration
nodeRegistration:
  name: w
  kubeletExtraArgs: {node-ip: 10.0.0.21, max-pods: "50"}
---
kind: KubeletConfiguration
systemReserved: {cpu: 500m}
evictionHard: {memory.available: 500Mi}
serializeImagePulls: false
syncFrequency: 0s
clusterDNS: [10.96.0.3]
authentication: {anonymous: {enabled: true}, webhook: {enabled: true}}
---
kind: KubeProxyConfiguration
conntrack: {maxPerCore: 0, udpTimeout: 0s}
"""
KUBESPRAY = """
kube_vip_enabled: true
kube_vip_controlplane_enabled: true
kube_vip_address: 10.0.0.9
kube_vip_interface: eth1
loadbalancer_apiserver: {address: "{{ kube_vip_address }}", port: 6443}
metallb_enabled: true
metallb_config:
  address_pools:
    outside: {ip_range: [10.0.0.128/28], auto_assign: false, avoid_buggy_ips: true}
    inside: {ip_range: [10.0.0.100-10.0.0.110]}
  layer3:
    metallb_peers:
      router:
        {peer_address: 10.0.0.1, peer_asn: 64513, my_asn: 64512, password: s3cret, address_pool: [outside]}
containerd_registries_mirrors: [{prefix: docker.io, mirrors: [{host: "https://m.example", header: {a: b}}]}]
https_proxy: http://me:s3cret@10.0.0.3:3128
additional_no_proxy: a.example, .b.example
upstream_dns_servers: [10.0.0.53]
coredns_external_zones: [{zones: [corp.example], nameservers: [10.0.0.54], cache: 5}]
dns_etchosts: 10.0.0.7 git.example
kube_network_plugin: cilium
kube_api_anonymous_auth: false
kube_oidc_auth: "false"
kube_oidc_url: https://login.example
kube_log_level: 2
kube_cert_dir: "{{ defined_only_in_a_role }}/ssl"
"""
K3S = """
k3s_cluster:
  children:
    server: {hosts: {10.0.0.11: }}
    agent:
      hosts:
        10.0.0.12:
        gpu: {ansible_host: 10.0.0.13, extra_agent_args: --node-label a=b --kubelet-arg max-pods=50 --docker}
  vars:
    ansible_user: debian
    k3s_version: v1.31.12+k3s1
    token: s3cret
    api_endpoint: "{{ hostvars[groups['server'][0]]['ansible_host'] | default(groups['server'][0]) }}"
    extra_server_args: --disable traefik --disable=servicelb --tls-san a.example --agent-token s3cret
    extra_service_envs: [HTTP_PROXY=http://10.0.0.3:3128, GOGC=50]
    server_config_yaml: |
      tls-san: [b.example]
      flannel-backend: wireguard-native
      kube-apiserver-arg: [event-ttl=2h]
      etcd-s3: true
    registries_config_yaml: |
      mirrors: {docker.io: {endpoint: ["https://m.example"], rewrite: {a: b}}}
      configs: {m.example: {auth: {username: me, password: s3cret}}}
"""
COREFILE = """\
.:53 {
    errors
    health {
       lameduck 5s
    }
    kubernetes cluster.local in-addr.arpa ip6.arpa {
       pods verified
       ttl 30
    }
    hosts {
       10.0.0.7 git.example Wiki.example.  # a comment
       fallthrough
    }
    rewrite name a.example b.example
    forward . 10.0.0.53 dns://10.0.0.54:5353 {
       max_concurrent 1000
    }
    cache 30 {
       disable success cluster.local
    }
}
corp.example:53,
lab.example {
    forward . 10.0.0.55
}
private.example {
    forward . tls://10.0.0.56
}
import custom/*.server
"""


def kubespray_inventory(**extra: Any) -> str:
    hosts: dict[str, Any] = {f"n{number}": {"ansible_host": f"10.0.0.1{number}"} for number in range(3)}
    hosts["n2"] |= {"kube_log_level": 4, "kubelet_max_pods": 50}
    children = {"kube_control_plane": {"hosts": hosts}}
    return yaml.safe_dump({"all": {"vars": yaml.safe_load(KUBESPRAY) | extra, "children": children}})


@pytest.mark.parametrize(
    ("convert", "text"),
    [
        pytest.param(k0sctl.convert, K0SCTL, id="k0sctl"),
        pytest.param(k0sctl.convert, basic.K0SCTL, id="k0sctl-with-charts"),
        pytest.param(kubeadm.convert, KUBEADM, id="kubeadm"),
        pytest.param(kubeadm.convert, basic.KUBEADM, id="kubeadm-external-etcd"),
        pytest.param(
            lambda documents: kubespray.import_kubespray_variables(TrackedValue(documents[0])),
            KUBESPRAY,
            id="kubespray",
        ),
    ],
)
def test_inventory_importers_convert_or_report_every_input_value(
    convert: Callable[[Any], Imported], text: str
) -> None:
    documents = list(yaml.safe_load_all(textwrap.dedent(text)))
    before = convert(copy.deepcopy(documents))

    def check(node: TrackedValue, container: Any, key: Any) -> None:
        if (
            key in ("kind", "apiVersion")
            or {node.name, node.name.partition(".")[2]} & before.unsupported.keys()
        ):
            return
        original = container[key]
        extended = [original | {"unknown": "x"}] if isinstance(original, dict) else []
        for replacement in ("other", -4711, ["other"], {"other": [{"x": 1}]}, *extended):
            container[key] = replacement
            assert convert(copy.deepcopy(documents)) != before, (node.name, replacement)
        container[key] = original
        for child_key, child in (*enumerate(node.items()), *node.entries().items()):
            check(child, original, child_key)

    for document in documents:
        for key, node in TrackedValue(document, document.get("kind", "variables")).entries().items():
            check(node, document, key)


def test_k0sctl_keeps_taints_repeated_labels_and_dual_stack(tmp_path: Path, capsys: Capture) -> None:
    inventory, output = convert_inventory("k0sctl", K0SCTL, tmp_path, capsys)
    tainted, untainted, _, worker = inventory.machines
    assert (tainted.taints, untainted.taints) == ((model.CONTROL_PLANE_TAINT,), ())
    assert (worker.labels, worker.kubelet.max_pods) == ({"disk": "fast", "rack": "a"}, 50)
    settings = inventory.settings
    assert (settings.pod_cidr.ip_versions, settings.network.mode, str(settings.api.vip)) == (
        (4, 6),
        "vxlan",
        "10.0.0.9",
    )
    for name in ("hosts[5]: k0sctl removes", "virtualIPs[2]", "authPass", "kubelet-extra-args.v"):
        assert name in output
    assert "noTaints" not in output and "s3cret" not in output


def test_kubeadm_flags_of_one_machine_stay_on_that_machine(tmp_path: Path, capsys: Capture) -> None:
    inventory, _ = convert_inventory("kubeadm", KUBEADM, tmp_path, capsys)
    assert [(machine.address, machine.kubelet.max_pods) for machine in inventory.machines] == [
        ("10.0.0.11", None),
        ("10.0.0.21", 50),
    ]
    issuers = "https://new.example.org,https://old.example.org"
    assert inventory.settings.component_flags == {"kube-apiserver": {"service-account-issuer": issuers}}
    for machine in inventory.machines:
        assert machine.kubelet.system_reserved == {"cpu": "500m"}
        assert machine.kubelet.eviction_hard == {"memory.available": "500Mi"}
        assert machine.kubelet.config == {"serializeImagePulls": False}
    assert str(inventory.dns_service_ip) == "10.96.0.3"
    assert list(kubeadm.import_documents(list(yaml.safe_load_all(KUBEADM))).unsupported) == [
        "ClusterConfiguration.apiServer.extraArgs[3]",
        "ClusterConfiguration.apiServer.extraArgs[4]",
        "KubeletConfiguration.authentication.anonymous",
        "KubeProxyConfiguration.conntrack.maxPerCore",
        "InitConfiguration.nodeRegistration.kubeletExtraArgs[2]",
    ]


def test_kubespray_keeps_kube_vip_pools_dns_and_the_proxy(tmp_path: Path, capsys: Capture) -> None:
    inventory, output = convert_inventory("kubespray", kubespray_inventory(), tmp_path, capsys)
    settings = inventory.settings
    assert (str(settings.api.vip), settings.api.vip_interface, len(inventory.load_balancer)) == (
        "10.0.0.9",
        "eth1",
        3,
    )
    pools = [
        (pool.name, pool.auto_assign, pool.avoid_buggy_addresses)
        for pool in settings.metal_load_balancer.pools
    ]
    assert pools == [("inside", True, False), ("outside", False, True)]
    assert (settings.network.bgp.asn, settings.network.bgp.peers[0].asn) == (64512, 64513)
    assert settings.dns == dns.DnsSettings(
        upstream_servers=("10.0.0.53",),
        stub_domains={"corp.example": ("10.0.0.54",)},
        hosts={"git.example": ("10.0.0.7",)},
    )
    assert (settings.http_proxy.https_url, settings.http_proxy.no_proxy) == (
        "http://10.0.0.3:3128",
        ("a.example", ".b.example"),
    )
    assert not settings.component_flags
    assert "http_proxy.password: not copied" in output and "router.address_pool" in output
    assert "s3cret" not in output + (tmp_path / "ours.yml").read_text()


def test_import_reports_metallb_bgp_as_unsupported_when_layer2_is_also_used() -> None:
    variables = yaml.safe_load(KUBESPRAY)
    variables["metallb_config"]["layer2"] = ["inside"]
    result = kubespray.import_kubespray_variables(TrackedValue(variables))
    assert result.get("network.bgp") is None and "metallb_config.layer3" in result.unsupported


def test_a_kubespray_inventory_used_directly_warns_once(tmp_path: Path, capsys: Capture) -> None:
    path = tmp_path / "hosts.yml"
    path.write_text(kubespray_inventory(ANSIBLE_USER="deploy"))
    assert main.run(["graph", "-i", str(path), "-o", str(tmp_path / "graph.svg")]) == 0
    warning = capsys.readouterr().err
    for text in (
        *("kube_network_plugin", "kube_api_anonymous_auth", "kube_cert_dir", "kube_oidc_url"),
        *("kubelet_max_pods", "kube_log_level: n2 has another value", "did you mean ansible_user?"),
    ):
        assert warning.count(text) == 1, text
    assert "kube_vip" not in warning and "s3cret" not in warning
    assert load.load(path).settings.http_proxy.password == "s3cret"


def test_external_dns_overrides_kubesprays_dns_variables(tmp_path: Path) -> None:
    path = tmp_path / "hosts.yml"
    path.write_text(kubespray_inventory(kubeforge={"dns": {"provider": "external"}}))
    inventory = load.load(path)
    assert not inventory.settings.dns.stub_domains and "the DNS variables" in inventory.unread


def test_uppercase_inventory_extension_gets_rename_hint(tmp_path: Path) -> None:
    path = tmp_path / "hosts.YML"
    path.write_text(kubespray_inventory())
    with pytest.raises(errors.ConfigError) as raised:
        load.load(path)
    assert raised.value.hint == "rename the file to hosts.yml"


def test_k3s_ansible_flags_files_and_registries_are_imported(tmp_path: Path, capsys: Capture) -> None:
    inventory, output = convert_inventory("k3s-ansible", K3S, tmp_path, capsys)
    server, agent, gpu = inventory.machines
    assert (server.name, server.taints, agent.address, agent.ssh_user) == ("cp1", (), "10.0.0.12", "debian")
    assert (gpu.name, gpu.labels, gpu.kubelet.max_pods) == ("gpu", {"a": "b"}, 50)
    settings = inventory.settings
    assert (str(settings.pod_cidr), settings.datastore, settings.gateway.enabled) == (
        "10.42.0.0/16",
        "sqlite",
        False,
    )
    assert (settings.api.extra_sans, settings.network.encryption) == (("a.example", "b.example"), "wireguard")
    assert settings.component_flags == {"kube-apiserver": {"event-ttl": "2h"}}
    assert settings.registries["docker.io"].mirrors == ("https://m.example",)
    assert settings.http_proxy.url == "http://10.0.0.3:3128"
    assert {line.split()[0].rstrip(":") for line in output.splitlines() if line.startswith("  ")} == {
        *("k3s_version", "token", "extra_server_args.agent-token", "server_config_yaml.etcd-s3"),
        *("extra_service_envs.GOGC", "registries_config_yaml.mirrors.docker.io.rewrite"),
        *("registries_config_yaml.configs.m.example.auth", "extra_agent_args.docker"),
    }
    assert "s3cret" not in output + (tmp_path / "ours.yml").read_text()


@pytest.mark.parametrize(
    "content",
    [
        pytest.param(COREFILE.encode(), id="plain"),
        pytest.param(COREFILE.replace("\n", "\r\n").encode("utf-16"), id="windows"),
        pytest.param(
            yaml.safe_dump({"kind": "ConfigMap", "data": {"Corefile": COREFILE}}).encode(), id="configmap"
        ),
    ],
)
def test_a_corefile_becomes_dns_settings(content: bytes, tmp_path: Path, capsys: Capture) -> None:
    source, file, target = (tmp_path / name for name in ("kubeadm.yaml", "Corefile", "out.yml"))
    source.write_text(KUBEADM)
    file.write_bytes(content)
    assert (
        main.run(["init", "--from", "kubeadm", str(source), "--corefile", str(file), "-o", str(target)]) == 0
    )
    settings = load.load(target).settings.dns
    assert settings.upstream_servers == ("10.0.0.53", "10.0.0.54:5353")
    assert settings.stub_domains == dict.fromkeys(("corp.example", "lab.example"), ("10.0.0.55",))
    assert settings.hosts == dict.fromkeys(("git.example", "wiki.example"), ("10.0.0.7",))
    line_numbers = [
        line.split()[2] for line in capsys.readouterr().out.splitlines() if "Corefile line" in line
    ]
    assert line_numbers == ["7", "14", "27", "29"]


def test_the_generated_corefile_imports_to_the_same_settings() -> None:
    first = corefile.import_corefile(COREFILE)
    settings = dns.DnsSettings(**first.settings["dns"])
    assert corefile.import_corefile(
        dns.render_corefile(settings, "cluster.local")
    ) == msgspec.structs.replace(first, unsupported={})


@pytest.mark.parametrize(
    "text", [". {\n forward . 10.0.0.1", "}", "{", "a { " * 5000], ids=["open", "close", "bare", "deep"]
)
def test_malformed_corefile_is_reported_with_line_number(text: str) -> None:
    result = corefile.import_corefile(text)
    assert not result.settings and "line 1 " in result.unsupported["Corefile"]


def test_kubespray_import_reports_only_non_default_unsupported_values() -> None:
    variables = {
        "kube_network_plugin": "calico",
        "kube_ovn_tunnel_type": "geneve",
        "kube_cert_dir": "{{ kube_config_dir }}/ssl",
        "argocd_enabled": False,
        "ndots": 2,
        "registry_enabled": True,
        "kube_api_anonymous_auth": False,
    }
    expected = ["kube_network_plugin", "registry_enabled", "kube_api_anonymous_auth", "other variables (4)"]
    assert list(kubespray.import_kubespray_variables(TrackedValue(variables)).unsupported) == expected


@pytest.mark.parametrize(
    ("subnet", "setting"),
    [("10.244.0.0/25", "node_cidr_mask_size"), ("fd00::/24", "node_cidr_mask_size_ipv6")],
)
def test_kubeadm_flags_and_skipped_phases_become_settings(subnet: str, setting: str) -> None:
    cluster = {
        "kind": "ClusterConfiguration",
        "networking": {"podSubnet": subnet},
        "apiServer": {"extraArgs": {"service-node-port-range": "20000-22767"}},
        "controllerManager": {"extraArgs": [{"name": "node-cidr-mask-size", "value": "27"}]},
    }
    result = kubeadm.import_documents(
        [cluster, {"kind": "InitConfiguration", "skipPhases": ["addon/kube-proxy", "etcd"]}]
    )
    assert result.settings == {
        "pod_cidr": subnet,
        setting: 27,
        "node_port_range": "20000-22767",
        "kube_proxy": False,
    }
    assert list(result.unsupported) == ["InitConfiguration.skipPhases[2]"]
