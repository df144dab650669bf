"""The settings of sites with small disks or registries of their own are imported, or explained."""

import pytest

from kubeforge.cli import main
from tests.unit.kubeforge.inventory.importers.installer_files import convert_inventory, listed, write_files

KUBESPRAY = """
    all:
      hosts: {m1: {ansible_host: 10.20.0.11}}
      children: {kube_control_plane: {hosts: {m1: }}, etcd: {hosts: {m1: }}, kube_node: {hosts: {m1: }}}
      vars:
        container_manager: containerd
        registry_host: images.site.test
        kube_image_repo: "{{ registry_host }}/k8s"
        docker_image_repo: "{{ registry_host }}"
        quay_image_repo: quay.io
        containerd_insecure_registries: {"old.site.test:5000": "http://old.site.test:5000"}
        files_repo: http://files.site.test
        runc_download_url: "{{ files_repo }}/runc.{{ image_arch }}"
        debian_repo: http://apt.site.test
        apiserver_loadbalancer_domain_name: 10.20.0.5
        loadbalancer_apiserver: {address: 10.20.0.5, port: 6443}
"""


@pytest.mark.parametrize(
    "arguments",
    [
        "image-gc-high-threshold=75, image-gc-low-threshold=60",
        "image-gc-low-threshold=90, image-gc-high-threshold=95",
    ],
)
def test_flags_that_are_valid_only_together_are_imported(arguments, tmp_path, capsys):
    inventory, output = convert_inventory("k3s", f"kubelet-arg: [{arguments}]", tmp_path, capsys)
    kubelet = inventory.machines[0].kubelet
    for name, value in (pair.split("=") for pair in arguments.split(", ")):
        assert getattr(kubelet, f"{name.replace('-', '_')}_percent") == int(value)
    assert listed(output) == {"Traefik"}


def test_fields_that_are_valid_only_together_are_imported(tmp_path, capsys):
    fields = "enforceNodeAllocatable: [pods, system-reserved]\nsystemReservedCgroup: /system.slice\n"
    write_files(tmp_path, {"k.yaml": fields})
    _, output = convert_inventory("k3s", "kubelet-arg: config=/opt/k.yaml", tmp_path, capsys)
    assert listed(output) == {"Traefik"}


def test_repeated_mappings_are_merged(tmp_path, capsys):
    entries = (f"mirrors:\n  {name}.test: {{endpoint: [cache.site.test]}}\n" for name in ("one", "two"))
    write_files(tmp_path, {"registries.yaml": "".join(entries)})
    inventory, _ = convert_inventory("k3s", "node-ip: 10.20.0.11", tmp_path, capsys)
    assert list(inventory.settings.registries) == ["one.test", "two.test"]


def test_repeated_key_with_another_value_is_named(tmp_path, capsys):
    write_files(tmp_path, {"config.yaml": "tls-san: [a.test]\nnode-ip: 10.20.0.11\ntls-san: [b.test]\n"})
    assert (
        main.run(["init", "--from", "k3s", str(tmp_path / "config.yaml"), "-o", str(tmp_path / "out.yml")])
        == 3
    )
    assert "config.yaml:3: not valid YAML: tls-san is repeated" in capsys.readouterr().err


def test_offline_site_of_kubespray_keeps_its_registries(tmp_path, capsys):
    inventory, output = convert_inventory("kubespray", KUBESPRAY, tmp_path, capsys)
    found = inventory.settings.registries
    assert {name: entry.mirrors for name, entry in found.items() if entry.mirrors} == {
        "registry.k8s.io": ("https://images.site.test/v2/k8s",),
        "docker.io": ("https://images.site.test",),
    }
    assert found["old.site.test:5000"].insecure and "must resolve" not in output
    for name in ("files_repo", "runc_download_url"):
        assert f"{name}: set software.mirror" in output
    assert "debian_repo: machines use" in output


def test_rke2_inventory_is_told_what_to_do_with_its_registries_and_an_agents_cni(tmp_path, capsys):
    content = """
        rke2_cluster:
          vars: {rke2_registry_config_file_path: files/registries.yaml}
          children:
            rke2_servers: {hosts: {10.20.0.11: }}
            rke2_agents: {hosts: {10.20.0.21: }, vars: {group_rke2_config: {cni: none}}}
    """
    _, output = convert_inventory("rke2-ansible", content, tmp_path, capsys)
    assert "rke2_registry_config_file_path: copy that file" in output and "use --from rke2 " not in output
