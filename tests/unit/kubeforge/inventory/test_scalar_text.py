"""Where text is expected, a value keeps the text that the user typed."""

import json
from pathlib import Path

import pytest
import yaml

from control_plane.api import yamltext
from kubeforge import errors, resources
from kubeforge.converge import variables
from kubeforge.inventory import conversion, load, model
from kubeforge.pki import kubeconfig

LABELS = ["1.10", "1.1", "010", "true", "True", "no", "1e3", "1.0e-3", "0x1F", "1_000", "2027-01-09", "null"]
HOST = "control_plane:\n  hosts:\n    cp1:\n      ansible_host: 10.0.0.11\n"


@pytest.fixture(autouse=True)
def in_scratch_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def read(content: str, name: str = "i.yml") -> model.Inventory:
    Path(name).write_text(content)
    return load.load(Path(name))


def with_variables(*lines: str) -> model.Inventory:
    return read(HOST + "all:\n  vars:\n" + "".join(f"    {line}\n" for line in lines))


def test_labels_keep_their_text_as_keys_and_values():
    entries = ", ".join(f"{text}: {text}" for text in LABELS)
    labels = with_variables(f"kubeforge_node_labels: {{{entries}, empty: , tilde: ~}}").machines[0].labels
    assert labels == {text: text for text in LABELS} | {"empty": "", "tilde": ""}
    assert yaml.safe_load(variables.dump_yaml(labels)) == labels


def test_invalid_label_is_reported_as_typed():
    with pytest.raises(errors.ConfigError, match=r"i\.yml:7: .*12:30"):
        with_variables("kubeforge_node_labels: {a: 12:30}")


def test_settings_and_credentials_keep_their_text():
    inventory = with_variables(
        "ansible_user: 007",
        "ansible_ssh_pass: 12:30",
        "ansible_become_password: no",
        "kubeforge:",
        "  name: 010",
        "  http_proxy: {https_url: 'http://10.0.0.9:3128', username: 0x1F, password: off}",
        "  component_flags: {kube-apiserver: {profiling: false}, etcd: {max-wals: 010}}",
        "  backup: {schedule: off}",
        "  addons:",
        "  - name: a",
        "    chart:",
        "      name: oci://example.com/a",
        "      version: 1.10",
        "      values: {a: 12:30, b: 2027-01-09, c: no, d: 2}",
    )
    settings, login = inventory.settings, inventory.machines[0].variables
    assert [login[f"ansible_{name}"] for name in ("user", "password", "become_password")] == [
        "007",
        "12:30",
        "no",
    ]
    assert (settings.name, settings.http_proxy.username, settings.http_proxy.password) == (
        "010",
        "0x1F",
        "off",
    )
    assert settings.component_flags == {"kube-apiserver": {"profiling": "false"}, "etcd": {"max-wals": "010"}}
    assert not settings.backup.schedule
    assert settings.addons[0].chart.version == "1.10"
    assert settings.addons[0].chart.values == {"a": "12:30", "b": "2027-01-09", "c": False, "d": 2}


def test_pool_labels_and_taints_keep_their_text():
    pool = "{name: w, labels: {1.10: null}, taints: [{key: 010, value: no, effect: NoSchedule}]}"
    local = f"{{network: 10.0.0.0/24, pools: [{pool}]}}"
    inventory = with_variables(f"kubeforge: {{provider: local, local: {local}}}")
    (pool,) = inventory.settings.local.pools
    assert (pool.labels, pool.taints) == (
        {"1.10": "null"},
        ({"key": "010", "value": "no", "effect": "NoSchedule"},),
    )


def test_anchored_values_keep_their_types_in_other_variables():
    machine = with_variables(
        "mine: &mine {a: 1.10, b: no}", "kubeforge_node_labels: {<<: *mine, c: 010}"
    ).machines[0]
    assert machine.labels == {"a": "1.10", "b": "no", "c": "010"}
    assert machine.variables["mine"] == {"a": 1.1, "b": False}


def test_values_keep_their_text_through_templates():
    machine = with_variables(
        "mine: {a: 1.10, b: no, c: null, d: , 010: 2027-01-09, e: '{{ pin }}', f: 'v{{ 1 + pin }}'}",
        "pin: 0123",
        "ansible_password: '{{ pin }}'",
        "kubeforge_node_labels: '{{ mine }}'",
    ).machines[0]
    assert machine.labels == {
        "a": "1.10",
        "b": "no",
        "c": "null",
        "d": "",
        "010": "2027-01-09",
        "e": "0123",
        "f": "v84",
    }
    assert machine.variables["ansible_password"] == "0123"


@pytest.mark.parametrize(
    ("template", "remedy"),
    [
        ("{{ flag }}", "| string | lower"),
        ("{{ version + 0.1 }}", "put it in quotes"),
        ("v{{ version }}", "put that number in quotes in i.yml:8"),
        ("{{ tag }}", "put that number in quotes in i.yml:8"),
    ],
)
def test_template_that_loses_the_text_is_rejected(template, remedy):
    with pytest.raises(errors.ConfigError) as raised:
        with_variables(
            "flag: yes", "version: 1.10", "tag: v{{ version }}", f"kubeforge_node_labels: {{a: '{template}'}}"
        )
    (problem,) = raised.value.problems
    assert problem.startswith("i.yml:10: ")
    assert remedy in problem


def test_json_number_whose_text_is_lost_is_rejected():
    host = {"ansible_host": "10.0.0.1", "kubeforge_node_labels": {"a": 1.1, "b": 2}}
    with pytest.raises(errors.ConfigError, match=r"i\.json.*kubeforge_node_labels\.a: text is expected"):
        read(json.dumps({"control_plane": {"hosts": {"cp1": host}}}), "i.json")


def test_ini_values_keep_their_text():
    content = """\
[control_plane]
cp1 ansible_host=10.0.0.1 ansible_password="1.10" kubeforge_node_labels="{'a': 1.10, 0x1F: True}" pin=1e3
[all:vars]
ansible_user=1,2
ansible_become_password={{ pin }}
"""
    machine = read(content, "i.ini").machines[0]
    assert machine.labels == {"a": "1.10", "0x1F": "True"}
    login = [machine.variables[f"ansible_{name}"] for name in ("password", "user", "become_password")]
    assert login == ["1.10", "1,2", "1e3"]


def imported(kind: str, files: dict[str, str]):
    for name, content in files.items():
        Path(name).write_text(content)
    result = conversion.import_installer_file(kind, model.Sources(paths=(next(iter(files)),)))
    return yaml.safe_load(result.to_yaml("a test"))["all"]


def test_k3s_import_keeps_text():
    config = "node-ip: 10.0.0.1\nnode-name: 010\nkube-apiserver-arg: {goaway-chance: 0.010}"
    content = imported("k3s", {"config.yaml": config})
    assert list(content["children"]["control_plane"]["hosts"]) == ["010"]
    assert content["vars"]["kubeforge"]["component_flags"]["kube-apiserver"] == {"goaway-chance": "0.010"}


def test_kubespray_import_keeps_text_and_numbers():
    hosts = """\
kube_control_plane: {hosts: {cp1: {ansible_host: 10.0.0.1, node_labels: {a: 1.10, b: true}}}}
all:
  vars:
    loadbalancer_apiserver: {address: 10.0.0.9, port: 6444}
    kube_kubeadm_apiserver_extra_args: {goaway-chance: 0.010}
"""
    content = imported("kubespray", {"hosts.yml": hosts})
    labels = content["children"]["control_plane"]["hosts"]["cp1"]["kubeforge_node_labels"]
    assert labels == {"a": "1.10", "b": "true"}
    assert content["vars"]["kubeforge"]["api"]["port"] == 6444
    assert content["vars"]["kubeforge"]["component_flags"]["kube-apiserver"] == {"goaway-chance": "0.010"}


@pytest.mark.parametrize("name", ["1e3", "089", "0o17", "n", "010"])
def test_kubectl_reads_names_in_a_kubeconfig_as_text(name):
    text = kubeconfig.render(cluster=name, server="https://10.0.0.1", ca=b"", user=name)
    assert yamltext.load(text.encode())["contexts"][0]["context"] == {"cluster": name, "user": name}


@pytest.mark.parametrize("memory", ["1e9", "1Gi"])
def test_kubelet_reads_the_text_of_its_configuration_file(memory):
    from ansible.template import Templar, trust_as_template

    config = {"systemReserved": {"memory": memory}, "maxPods": 5, "failSwapOn": False}
    names = {"__kubelet_config": {}, "kubelet_hardened": False, "kubelet_config": config}
    template = resources.path("roles/kubelet/templates/config.yaml.j2").read_text()
    with_variables("mine: '{{ 1 }}'")  # This sets Ansible up.
    text = Templar(variables=names).template(trust_as_template(template))
    assert yamltext.load(text.encode()) == config
    assert memory == "1e9" or text.splitlines()[1:3] == ["systemReserved:", "  memory: 1Gi"]
