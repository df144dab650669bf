"""Inventories in the formats that users have are read as Ansible does, with no silent omissions."""

import json
import subprocess
import sysconfig
import textwrap
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from kubeforge import errors
from kubeforge.config.registries import RegistrySettings
from kubeforge.inventory import connection, kubespray, load, model

PASSWORD = "open sesame"
KUBESPRAY = {
    "inventory.ini": """
        [all]
        node1 ansible_host=192.0.2.1 ip=10.3.0.1 etcd_member_name=etcd1
        node2 ansible_host=192.0.2.2 ip=10.3.0.2 access_ip=10.4.0.2 node_labels='{"disk": "fast"}'

        [kube_control_plane]
        node1

        [etcd:children]
        kube_control_plane

        [kube_node]
        node2

        [calico_rr]

        [bastion]
        bastion ansible_host=192.0.2.99 ansible_user=jump

        [all:vars]
        ansible_ssh_user=ubuntu
        ansible_become_pass="s3 cret"
    """,
    "group_vars/k8s_cluster/k8s-cluster.yml": """
        kube_pods_subnet: 10.233.64.0/18
        kube_service_addresses: 10.233.0.0/18
        cluster_name: prod.example
        dns_domain: "{{ cluster_name }}"
        skydns_server: "{{ kube_service_addresses | ansible.utils.ipaddr(3) }}"
    """,
    "group_vars/all/all.yml": """
        etcd_data_dir: /srv/etcd
        kubelet_address: 0.0.0.0
        loadbalancer_apiserver: {address: 192.0.2.9, port: 8443}
    """,
    "group_vars/all/containerd.yml": """
        containerd_registries_mirrors:
        - prefix: docker.io
          mirrors:
          - {host: "https://mirror.example:5000", skip_verify: true}
          - {host: "https://registry-1.docker.io", capabilities: [pull, resolve], skip_verify: false}
    """,
}
NO_ALL = {
    "hosts.yml": """
        control_plane:
          hosts:
            "cp[1:3]:2222": {ansible_host: "192.0.2.1{{ inventory_hostname[-1] }}"}
          vars: {kubeforge: {name: prod, api: {port: "8443", vip: 192.0.2.9}}}
        gateways:
          hosts: {gw: {ansible_host: 192.0.2.99}}
        workers:
          children: {rack_b: {hosts: {w-b: {ansible_host: 192.0.2.22}}}}
    """,
    "host_vars/cp2.yml": "ansible_port: 22\n",
    "group_vars/rack_b.yml": """
        ansible_user: rack
        ansible_private_key_file: /keys/b
        ansible_ssh_private_key_file: /keys/c
    """,
}
FOLDER = {
    "01-machines": "[control_plane]\ncp1 ansible_host=192.0.2.1\n[workers]\nw1 ansible_host=192.0.2.2\n",
    "02-more.sh": """\
        #!/bin/sh
        echo '{"workers": {"hosts": ["w2"]}, "_meta": {"hostvars": {"w2": {"ansible_host": "192.0.2.3"}}}}'
    """,
    "group_vars/all.yml": "kubeforge: {name: prod}\nansible_user: ana\n",
}


def write(directory: Path, files: Mapping[str, str]) -> Path:
    for name, content in files.items():
        path = directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(textwrap.dedent(content).lstrip("\n"))
        path.chmod(0o755 if path.suffix == ".sh" else 0o644)
    return directory


def run_ansible_inventory(*arguments: str) -> dict[str, Any]:
    executable = Path(sysconfig.get_path("scripts")) / "ansible-inventory"
    result = subprocess.run([str(executable), "--list", *arguments], check=True, capture_output=True)
    return dict(json.loads(result.stdout))


def read(*paths: Path, **vaults: Any) -> model.Inventory:
    return load.load(model.Sources(paths=tuple(map(str, paths)), ask_vault_password=False, **vaults))


def expect_config_error(*paths: Path, **vaults: Any) -> errors.ConfigError:
    with pytest.raises(errors.ConfigError) as raised:
        read(*paths, **vaults)
    return raised.value


@pytest.mark.parametrize(
    ("files", "names"),
    [
        pytest.param(KUBESPRAY, ["inventory.ini"], id="kubespray"),
        pytest.param(NO_ALL, ["hosts.yml"], id="yaml-without-all"),
        pytest.param(FOLDER, ["."], id="folder-with-a-script"),
        pytest.param(FOLDER, ["01-machines", "02-more.sh"], id="several"),
    ],
)
def test_machines_groups_and_variables_match_ansible_inventory(
    tmp_path: Path, files: Mapping[str, str], names: list[str]
) -> None:
    sources = [write(tmp_path, files) / name for name in names]
    ansible_output = run_ansible_inventory(*(part for source in sources for part in ("-i", str(source))))
    inventory = read(*sources)
    groups: dict[str, set[str]] = {}
    for name, group in ansible_output.items():
        for host in group.get("hosts", ()):
            groups.setdefault(host, set()).add(kubespray.kubeforge_group_name(name))
    variables = ansible_output["_meta"]["hostvars"]
    assert {machine.name for machine in inventory.machines} | set(inventory.others) == set(variables)
    for machine in inventory.machines:
        assert groups[machine.name] & set(machine.groups) or machine.groups == ("workers",)
        ansible_vars = connection.normalize_aliases(variables[machine.name])
        for name, value in machine.variables.items():
            if name in ansible_vars or "bastion" not in groups:  # whose arguments kubespray's roles add
                assert value == ansible_vars[name] or "{{" in ansible_vars[name]


def test_kubespray_inventory_loads_unchanged(tmp_path: Path) -> None:
    inventory = read(write(tmp_path, KUBESPRAY) / "inventory.ini")
    first, second = inventory.machines
    assert [first.address, second.address] == ["10.3.0.1", "10.4.0.2"]
    assert (inventory.control_plane, inventory.etcd, inventory.workers) == ((first,), (first,), (second,))
    assert (first.ssh_user, first.variables["ansible_become_password"]) == ("ubuntu", "s3 cret")
    assert dict(second.labels) == {"disk": "fast"}
    assert inventory.others == ("bastion",)
    assert first.variables["ansible_ssh_common_args"] == "-o ProxyJump=jump@192.0.2.99"
    # Its own variables are no settings of our roles, whatever they are called.
    assert "etcd_data_dir" not in first.variables
    assert (str(inventory.settings.pod_cidr), inventory.settings.cluster_domain) == (
        "10.233.64.0/18",
        "prod.example",
    )
    assert inventory.api_url == "https://192.0.2.9:8443"
    assert inventory.settings.registries == {
        "docker.io": RegistrySettings(mirrors=("https://mirror.example:5000",)),
        "mirror.example:5000": RegistrySettings(insecure=True),
    }


def test_kubespray_ipv6_settings_apply_only_with_ipv6_stack(tmp_path: Path) -> None:
    ipv6_vars = "kube_pods_subnet_ipv6: fd85::1:0/112\nkube_service_addresses_ipv6: fd85::1000/116\n"
    files = {"i": "[kube_control_plane]\nnode1 ansible_host=192.0.2.1 ip=10.3.0.1 ip6=2001:db8::1\n"}
    disabled = read(write(tmp_path / "off", {**files, "group_vars/all/net.yml": ipv6_vars}) / "i")
    assert str(disabled.settings.pod_cidr) == "10.244.0.0/16"
    enabled = read(
        write(tmp_path / "on", {**files, "group_vars/all/net.yml": f"{ipv6_vars}ipv6_stack: true\n"}) / "i"
    )
    assert str(enabled.settings.pod_cidr) == "10.244.0.0/16,fd85::1:0/112"
    assert str(enabled.settings.service_cidr) == "10.96.0.0/12,fd85::1000/116"
    assert enabled.settings.node_cidr_mask_size_ipv6 == 120
    assert (enabled.machines[0].address, enabled.machines[0].second) == ("10.3.0.1", "2001:db8::1")


def test_kubespray_inventory_error_says_where_to_put_settings(tmp_path: Path) -> None:
    hosts = "\n".join(f"node{n} ansible_host=192.0.2.{n}" for n in (1, 2, 3))
    error = expect_config_error(write(tmp_path, {"i": f"[kube_control_plane]\n{hosts}\n"}) / "i")
    assert "set api.vip" in error.message and "group_vars/all/kubeforge.yml" in error.hint


def test_host_ranges_ports_templates_and_aliases_are_expanded(tmp_path: Path) -> None:
    inventory = read(write(tmp_path, NO_ALL) / "hosts.yml")
    assert [(machine.name, machine.address, machine.ssh_port) for machine in inventory.control_plane] == [
        ("cp1", "192.0.2.11", 2222),
        ("cp2", "192.0.2.12", 22),
        ("cp3", "192.0.2.13", 2222),
    ]
    (worker,) = inventory.workers
    assert (worker.ssh_user, worker.ssh_key) == ("rack", Path("/keys/c"))
    assert (inventory.settings.api.port, inventory.others) == (8443, ("gw",))


def test_lookups_find_files_beside_the_inventory(tmp_path: Path) -> None:
    content = f"""all: {{vars: {{kubeforge: {{name: "{{{{ lookup('file', 'name.txt') }}}}"}}}}}}\n{MACHINE}"""
    write(tmp_path, {"a.yml": content, "name.txt": "beside\n"})
    assert read(tmp_path / "a.yml").settings.name == "beside"


def test_directory_inventory_has_same_state_location_as_file_in_it(tmp_path: Path) -> None:
    directory = write(tmp_path, FOLDER)
    assert read(directory).path.parent == read(directory / "01-machines").path.parent == directory


def encrypt(text: str, *arguments: str) -> str:
    from ansible.parsing import vault

    secret = vault.VaultSecret(PASSWORD.encode())
    return vault.VaultLib([("default", secret)]).encrypt(text, secret).decode()


def test_ansible_vault_is_decrypted_and_missing_password_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("ANSIBLE_VAULT_PASSWORD_FILE", raising=False)
    password = tmp_path / "password"
    password.write_text(PASSWORD + "\n")
    value = textwrap.indent(encrypt("s3cret"), " " * 4)
    directory = write(
        tmp_path / "inventory",
        {
            "hosts": "[control_plane]\ncp1 ansible_host=192.0.2.1\n",
            "group_vars/all/plain.yml": f"ansible_ssh_pass: !vault |\n{value}",
        },
    )
    directory_error = expect_config_error(directory)
    assert "plain.yml:1: " in directory_error.message and "--vault-password-file" in directory_error.hint
    (directory / "group_vars/all/secret.yml").write_text(encrypt("kubeforge: {name: hidden}\n"))
    assert "--vault-password-file" in expect_config_error(directory).hint
    for load_inventory in (
        lambda: read(directory, vault_password_files=(str(password),)),
        lambda: read(directory),
    ):
        inventory = load_inventory()
        assert inventory.settings.name == "hidden"
        assert inventory.machines[0].variables["ansible_password"] == "s3cret"
        monkeypatch.setenv("ANSIBLE_VAULT_PASSWORD_FILE", str(password))


def test_vault_password_is_asked_once_however_often_the_inventory_is_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    prompts: list[str] = []
    monkeypatch.setattr("getpass.getpass", lambda prompt: prompts.append(prompt) or PASSWORD)
    files = {
        "hosts": "[control_plane]\ncp1 ansible_host=192.0.2.1\n",
        "group_vars/all.yml": encrypt("kubeforge: {name: hidden}\n"),
    }
    sources = model.Sources(paths=(str(write(tmp_path / "inventory", files)),), ask_vault_password=True)
    assert [load.load(sources).settings.name for _ in range(2)] == ["hidden"] * 2
    assert len(prompts) == 1


MACHINE = "control_plane: {hosts: {cp1: {ansible_host: 192.0.2.1}}}\n"


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        pytest.param(
            {"a.yml": f"all: {{vars: {{kubforge: {{name: x}}}}}}\n{MACHINE}"},
            "a.yml:1: all.vars.kubforge: unknown variable; did you mean kubeforge?",
            id="settings",
        ),
        pytest.param(
            {"a.yml": MACHINE, "group_vars/all.yml": "KubeFroge: {}\n"},
            "all.yml:1: KubeFroge: unknown variable; did you mean kubeforge?",
            id="settings-beside",
        ),
        pytest.param(
            {"a.yml": "control_plane:\n  host: {cp1: {}}\n"},
            "a.yml:2: control_plane.host: unknown key; did you mean hosts?",
            id="key",
        ),
        pytest.param({"a.ini": "[control-plane]\ncp1\n"}, "a.ini:1: ", id="group"),
        pytest.param(
            {"a.yml": "control_plane:\n  hosts: [cp1, cp2]\n"},
            "a.yml:2: control_plane.hosts: expected a mapping, found a list; put a colon after each name",
            id="list-of-hosts",
        ),
        pytest.param(
            {"a.yml": "all:\n  children:\n    control_plane:\n      hosts:\n        cp1: 192.0.2.1\n"},
            "a.yml:5: all.children.control_plane.hosts.cp1: expected a mapping, found text; "
            "write cp1: {ansible_host: 192.0.2.1}",
            id="address-alone",
        ),
        pytest.param(
            {
                "a.ini": "[control_plane]\ncp1 ansible_host=192.0.2.1\n"
                "[workers]\nw[1:1] ansible_host=192.0.2.2 ansible_port=x\n"
            },
            "a.ini:4: w1.ansible_port: 'x' is not a port number",
            id="range",
        ),
        pytest.param(
            {"a.ini": "[masters]\nn1 ansible_host=192.0.2.1\n"},
            (
                "no control-plane machine; put at least one host into the group (n1: in none of "
                "KubeForge's groups)"
            ),
            id="other-groups",
        ),
        pytest.param(
            {"a.ini": "[control_plane]\ncp1\n[workers:children]\nrack\n"}, "a.ini:4: ", id="undefined-group"
        ),
        pytest.param({"a.ini": "[control_plane\ncp1\n"}, "a.ini:1: ", id="section"),
        pytest.param(
            {"a.yml": "all:\n\tvars: {}\n"},
            "a.yml:2: not valid YAML: the line is indented with a tab",
            id="tab",
        ),
        pytest.param(
            {"a.yml": MACHINE, "group_vars/all.yml": "kubeforge:\n  nmae: x\n"},
            "all.yml:2: kubeforge.nmae: unknown key; did you mean name?",
            id="group-vars",
        ),
        pytest.param(
            {"a.yml": MACHINE, "group_vars/all.yml": "kubeforge:\n  name: [\n"},
            "all.yml:2: not valid YAML",
            id="broken-group-vars",
        ),
        pytest.param(
            {"a.yml": MACHINE, "group_vars/all.yml": 'kubeforge:\n  name: "{{ nix }}"\n'},
            "all.yml:2: kubeforge.name: 'nix' is undefined",
            id="template",
        ),
        pytest.param({"a.yml": "plugin: example.none.here\n"}, "unknown plugin", id="plugin"),
    ],
)
def test_unusable_inventory_content_is_reported_not_ignored(
    tmp_path: Path, files: Mapping[str, str], expected: str
) -> None:
    write(tmp_path, files)
    (line,) = expect_config_error(tmp_path / next(iter(files))).problems
    assert expected in line


def test_failing_inventory_script_is_reported_with_exit_code(tmp_path: Path) -> None:
    script = tmp_path / "i"
    script.write_text("#!/bin/sh\nexit 3\n")
    script.chmod(0o755)
    assert "i: Inventory script returned non-zero exit code 3" in expect_config_error(script).message


def test_local_connection_and_fact_based_address_are_rejected(tmp_path: Path) -> None:
    write(tmp_path, {"i": "[control_plane]\ncp1 ansible_host=192.0.2.1 ansible_connection=local\n"})
    assert "i:2: " in expect_config_error(tmp_path / "i").message
    write(tmp_path, {"i": "[control_plane]\ncp1 ansible_host='{{ ansible_default_ipv4.address }}'\n"})
    assert "Ansible facts are not available" in expect_config_error(tmp_path / "i").hint


def test_group_vars_are_read_for_inventory_in_current_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write(tmp_path, {"hosts.ini": FOLDER["01-machines"], "group_vars/all.yml": "kubeforge: {name: prod}\n"})
    monkeypatch.chdir(tmp_path)
    assert read(Path("hosts.ini")).settings.name == "prod"
    (tmp_path / "group_vars/all.yml").write_text("kubeforge: {nmae: prod}\n")
    assert expect_config_error(Path("hosts.ini")).message.startswith(
        "group_vars/all.yml:1: kubeforge.nmae: unknown key"
    )
