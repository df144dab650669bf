"""Our mapping variables are merged key by key, in Ansible's order of precedence."""

from pathlib import Path

import pytest

from kubeforge import errors
from kubeforge.converge import variables
from kubeforge.inventory import applied, load, members, model
from kubeforge.state import local as states

EXAMPLE = Path(__file__).parents[4] / "examples/environments"
HOSTS = """\
control_plane: {hosts: {cp1: {ansible_host: 10.0.0.1}}}
workers: {hosts: {w1: {ansible_host: 10.0.0.2}}}
"""


@pytest.fixture(autouse=True)
def in_scratch_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def block(settings: str) -> str:
    return f"all:\n  vars:\n    kubeforge: {settings}\n"


def read(files: dict[str, str], *sources: str) -> model.Inventory:
    for name, content in ({"hosts.yml": HOSTS} | files).items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(content)
    return load.load(model.Sources(paths=sources or ("hosts.yml", *(n for n in files if "/" not in n))))


def error_of(files: dict[str, str], *sources: str) -> str:
    with pytest.raises(errors.ConfigError) as raised:
        read(files, *sources)
    return "\n".join(raised.value.problems)


def test_example_of_staging_and_production(monkeypatch):
    monkeypatch.setenv("VAULT_PASSWORD", "example")
    monkeypatch.setenv("ANSIBLE_VAULT_PASSWORD_FILE", str(EXAMPLE / "vault-password.sh"))
    staging, production = (
        load.load(model.Sources(paths=(str(EXAMPLE / "common.yml"), str(EXAMPLE / name / "inventory.yml"))))
        for name in ("staging", "production")
    )
    assert production.settings.registries["registry.example.com"].password.endswith("production-password")
    assert (staging.settings.name, production.settings.name) == ("staging", "production")
    assert (staging.settings.backup.keep, production.settings.backup.keep) == (4, 28)
    assert staging.settings.backup.schedule == production.settings.backup.schedule == "6h"
    assert staging.settings.component_flags == {"kube-apiserver": {"max-requests-inflight": "200"}}
    assert production.workers[1].labels == {"example.com/tier": "apps", "example.com/disk": "fast"}
    for_playbooks = variables.cluster_variables(production, states.ClusterState(Path("state")))
    assert for_playbooks["kubeforge_component_flags"] == {"kube-apiserver": {"max-requests-inflight": "800"}}


def test_blocks_merge_in_ansibles_order_of_precedence():
    order = [
        "a.yml",
        "b.ini",
        "c.yml",
        "group_vars/all/1.yml",
        "group_vars/all/2.json",
        "group_vars/site.yml",
    ]
    files = {}
    for rank, name in enumerate(order):
        labels = ", ".join(f'"k{key}": "{rank}"' for key in range(rank, len(order)))
        value = f'{{"logs": {{"labels": {{{labels}}}}}}}'
        files[name] = {
            "a.yml": block(value),
            "b.ini": f"[all:vars]\nkubeforge={value}\n",
            "c.yml": f"site: {{children: {{control_plane: , workers: }}, vars: {{kubeforge: {value}}}}}",
        }.get(name, f'{{"kubeforge": {value}}}')
    assert read(files).settings.logs.labels == {f"k{rank}": str(rank) for rank in range(len(order))}


def test_files_of_an_inventory_directory_merge():
    files = {"d/1.yml": block("{name: a, log_verbosity: 4}"), "d/2.yml": block("{name: b}") + HOSTS}
    settings = read(files, "d").settings
    assert (settings.name, settings.log_verbosity) == ("b", 4)


@pytest.mark.parametrize(
    ("later", "tools", "verbosity"),
    [
        pytest.param("{volume_tools: [lvm]}", ("lvm",), 4, id="list-replaces"),
        pytest.param("{volume_tools: []}", (), 4, id="empty-list"),
        pytest.param("{log_verbosity: null}", ("nfs",), 2, id="null-restores-default"),
        pytest.param("{log_verbosity: , volume_tools: }", ("nfs",), 4, id="no-value"),
        pytest.param("", ("nfs",), 4, id="commented-out"),
        pytest.param("{}", ("nfs",), 4, id="empty-mapping"),
        pytest.param("\"{{ {'log_verbosity': 5} }}\"", ("nfs",), 5, id="template"),
        pytest.param('{log_verbosity: "{{ kubeforge.volume_tools | length }}"}', ("nfs",), 1, id="reference"),
    ],
)
def test_what_a_later_block_overrides(later, tools, verbosity):
    settings = read(
        {"a.yml": block("{volume_tools: [nfs], log_verbosity: 4}"), "b.yml": block(later)}
    ).settings
    assert (settings.volume_tools, settings.log_verbosity) == (tools, verbosity)


def test_overridden_template_is_not_evaluated():
    assert read({"a.yml": block('{name: "{{ unset }}"}'), "b.yml": block("{name: b}")}).settings.name == "b"


def test_errors_name_the_file_that_set_the_value():
    text = error_of(
        {
            "a.yml": block("{log_verbosity: 1, backup: {kep: 1}}"),
            "group_vars/all.yml": "\nkubeforge:\n  backup: {keep: 3}\n  log_verbosity: loud\n",
        }
    )
    assert "a.yml:3: all.vars.kubeforge.backup.kep: unknown key" in text
    assert "group_vars/all.yml:4: kubeforge.log_verbosity: " in text


@pytest.mark.parametrize(
    ("name", "content", "expected"),
    [
        ("group_vars/workers.yml", "kubeforge: {log_verbosity: 3}", "machines have different values"),
        ("host_vars/w1.yml", "kubeforge: {log_verbosity: 3}", "machines have different values"),
        ("group_vars/etcd.yml", "kubeforge: {log_verbosity: 3}", "the group etcd is not part"),
        ("b.yml", "web: {hosts: {x: }, vars: {kubeforge: {name: b}}}", "the group web is not part"),
        ("b.yml", "web: {hosts: {x: {kubeforge: {name: b}}}}", "the host x is not part"),
    ],
)
def test_block_that_cannot_apply_is_rejected(name, content, expected):
    text = error_of({"a.yml": block("{name: a}"), name: content})
    assert text.startswith(f"{name}:1: kubeforge: ")
    assert expected in text


def test_block_in_a_group_of_pool_machines_is_rejected():
    content = (
        block("{provider: local, local: {pools: [{name: w}]}}") + "workers: {vars: {kubeforge: {name: b}}}"
    )
    assert "a.yml:4: kubeforge: these settings would have no effect" in error_of({"a.yml": content}, "a.yml")


def test_labels_and_kubelet_settings_of_groups_and_hosts_merge():
    content = """\
all:
  vars: {kubeforge_node_labels: {a: all, b: all}, other: {a: 1}}
  children:
    control_plane: {hosts: {cp1: {ansible_host: 10.0.0.1, kubeforge_node_labels: null}}}
    workers:
      vars: {kubelet: {max_pods: 50, system_reserved: {cpu: 1}}}
      hosts:
        w1:
          ansible_host: 10.0.0.2
          kubeforge_node_labels: {b: host}
          kubelet: {system_reserved: {memory: 1Gi}}
          other: {b: 2}
"""
    server, worker = read({"a.yml": content}, "a.yml").machines
    assert (server.labels, worker.labels) == ({}, {"a": "all", "b": "host"})
    assert (worker.kubelet.max_pods, worker.kubelet.system_reserved) == (50, {"cpu": "1", "memory": "1Gi"})
    assert worker.variables["other"] == {"b": 2}
    assert not [name for name in worker.variables if "kubeforge" in name]


def test_settings_that_merging_adds_are_pending_edits():
    before = read({"b.yml": block("{name: b}")})
    after = read({"a.yml": block("{log_verbosity: 4}"), "b.yml": block("{name: b}")})
    assert applied.differences(before, after) == ["log_verbosity"]


def install(inventory: model.Inventory) -> None:
    members.record_members(
        states.ClusterState.for_inventory(inventory.path, inventory.settings.name), inventory
    )


def test_cluster_that_was_named_by_the_last_block_is_not_installed_again():
    install(read({"group_vars/all.yml": "kubeforge: {log_verbosity: 3}"}))
    text = error_of({"a.yml": block("{name: staging}")})
    assert text.startswith("a.yml:3: all.vars.kubeforge.name: ")
    assert "write `name: kubeforge`" in text
    assert read({"a.yml": block("{name: kubeforge}")}).settings.log_verbosity == 3
    other_machines = {"a.yml": block("{name: staging}"), "hosts.yml": HOSTS.replace("10.0.0", "10.0.1")}
    assert read(other_machines).settings.name == "staging"


def test_cluster_whose_name_was_read_as_a_number_is_not_installed_again():
    install(read({"a.yml": block("{name: 8}")}))
    assert "write `name: 8`" in error_of({"a.yml": block("{name: 010}")})
