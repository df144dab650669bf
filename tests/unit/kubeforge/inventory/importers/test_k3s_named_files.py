"""`init --from k3s` follows the files that options name, and keeps what mirrors and flags meant there."""

import pytest

from kubeforge.config import registries
from tests.unit.kubeforge.inventory.importers.installer_files import (
    KUBEADM,
    convert_inventory,
    listed,
    write_files,
)

KUBELET = """\
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
clusterDNS: [10.43.0.10]
maxPods: 200
shutdownGracePeriod: 30s
staticPodPath: /srv/pods
"""
RESOLV_CONF = "# home\ndomain lan\nnameserver 10.0.0.53\nnameserver\t10.0.0.54\noptions ndots:2\n"


@pytest.mark.parametrize(
    ("path", "copy"),
    [("/etc/rancher/k3s/sub/kubelet.config", "sub/kubelet.config"), ("/opt/k.yaml", "k.yaml")],
)
def test_kubelet_configuration_file_is_imported_below_the_flags(path, copy, tmp_path, capsys):
    write_files(tmp_path, {copy: KUBELET})
    inventory, output = convert_inventory(
        "k3s", f"kubelet-arg: [max-pods=250, config={path}]", tmp_path, capsys
    )
    kubelet = inventory.machines[0].kubelet
    assert (kubelet.max_pods, kubelet.shutdown_grace_period) == (250, "30s")
    assert not inventory.settings.component_flags
    assert listed(output) == {"Traefik", f"{path}.staticPodPath"}


@pytest.mark.parametrize(
    ("kind", "content"),
    [
        ("k3s", "kubelet-arg: config=/opt/k.yaml"),
        ("k3s-ansible", "[server]\n10.0.0.1 extra_server_args=--kubelet-arg=config=/opt/k.yaml"),
        ("kubeadm", KUBEADM.replace('name: v, value: "4"', "name: config, value: /opt/k.yaml")),
    ],
    ids=["k3s", "k3s-ansible", "kubeadm"],
)
def test_missing_kubelet_configuration_file_never_replaces_ours(kind, content, tmp_path, capsys):
    inventory, output = convert_inventory(kind, content, tmp_path, capsys)
    assert "kubelet" not in inventory.settings.component_flags
    assert "/opt/k.yaml" in output and "variable kubelet" in output


def test_a_copy_never_reads_the_files_of_this_computer(tmp_path, capsys):
    write_files(tmp_path, {"elsewhere/resolv.conf": RESOLV_CONF, "copy/empty": ""})
    for path in (tmp_path / "elsewhere/resolv.conf", "/etc/rancher/k3s/../elsewhere/resolv.conf"):
        (tmp_path / "copy/ours.yml").unlink(missing_ok=True)
        inventory, output = convert_inventory("k3s", f"resolv-conf: {path}", tmp_path / "copy", capsys)
        assert not inventory.settings.dns.resolv_conf and "dns.upstream_servers" in output


@pytest.mark.parametrize("option", ["resolv-conf: ", "kubelet-arg: resolv-conf="])
def test_resolv_conf_also_sets_the_servers_of_cluster_dns(option, tmp_path, capsys):
    write_files(tmp_path, {"resolv.conf": RESOLV_CONF})
    inventory, output = convert_inventory("k3s", f"{option}/etc/rancher/k3s/resolv.conf", tmp_path, capsys)
    dns = inventory.settings.dns
    assert dns.upstream_servers == ("10.0.0.53", "10.0.0.54")
    assert dns.resolv_conf == "nameserver 10.0.0.53\nnameserver 10.0.0.54\noptions ndots:2\n"
    assert listed(output) == {"Traefik"} and not inventory.settings.component_flags


def test_the_machines_own_resolv_conf_needs_no_setting(tmp_path, capsys):
    write_files(tmp_path, {"resolv.conf": RESOLV_CONF})
    inventory, output = convert_inventory("k3s", "resolv-conf: /etc/resolv.conf", tmp_path, capsys)
    assert listed(output) == {"Traefik"} and not inventory.settings.dns.upstream_servers


def test_mirrors_keep_their_project_scheme_and_fallback(tmp_path, capsys):
    mirrors = """\
mirrors:
  docker.io: {endpoint: [https://harbor.example], rewrite: {"^(.*)$": "hub/$1"}}
  ghcr.io: {endpoint: [harbor.example/v2/], rewrite: {"(.+)": "a/b/${1}"}}
  quay.io: {endpoint: ["localhost:5000", "localhost:443"], rewrite: {"^team/(.*)": "other/$1"}}
"""
    write_files(tmp_path, {"mirrors.yaml": mirrors})
    content = "private-registry: /etc/rancher/k3s/mirrors.yaml\ndisable-default-registry-endpoint: true"
    inventory, output = convert_inventory("k3s", content, tmp_path, capsys)
    settings = inventory.settings.registries
    assert {name: [host["url"] for host in registries.pull_hosts(name, settings)] for name in settings} == {
        "docker.io": ["https://harbor.example/v2/hub"],
        "ghcr.io": ["https://harbor.example/v2/a/b"],
        "quay.io": ["http://localhost:5000", "https://localhost:443"],
    }
    assert listed(output) == {"Traefik", "registries.yaml.mirrors.quay.io.rewrite"}


@pytest.mark.parametrize("has_own_controller", [False, True])
def test_external_cloud_provider_is_kept_only_for_a_controller_other_than_k3ss(
    has_own_controller, tmp_path, capsys
):
    content = f"kubelet-arg: [cloud-provider=external]\ndisable-cloud-controller: {has_own_controller}"
    inventory, output = convert_inventory("k3s", content, tmp_path, capsys)
    assert bool(inventory.settings.component_flags) == has_own_controller
    assert ("nodes stay tainted" in output) == has_own_controller


@pytest.mark.parametrize(("schedule", "expected"), [("@every 6h", "6h"), ("@daily", "@daily")])
def test_spellings_that_k3s_accepts_give_a_valid_inventory(schedule, expected, tmp_path, capsys):
    content = (
        f"node-name: My-Pi\netcd-snapshot-schedule-cron: '{schedule}'\nkubelet-arg: cluster-dns=10.43.0.10"
    )
    inventory, output = convert_inventory("k3s", content, tmp_path, capsys)
    assert (inventory.machines[0].name, inventory.settings.backup.schedule) == ("my-pi", expected)
    assert listed(output) == {"Traefik"} and not inventory.settings.component_flags
