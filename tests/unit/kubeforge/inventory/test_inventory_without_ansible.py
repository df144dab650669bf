"""Plain inventories are read without Ansible only if the result is the same as with it."""

from pathlib import Path
from typing import Any

import hypothesis
import pytest
import yaml
from hypothesis import strategies as st

from kubeforge.inventory import ansible_reader, fast_reader, model

ROOT = Path(__file__).parents[4]
GROUPS = ("control_plane", "workers", "etcd", "rack_a", "rack_b", "databases")
HOSTS = ("a", "b", "c", "d-1")
VARIABLES = st.dictionaries(
    st.sampled_from(
        ("ansible_user", "ansible_port", "ansible_ssh_user", "x", "kubeforge_node_labels", "kubeforge")
    ),
    st.sampled_from((22, "23", "u", True, None, {"a": 1}, {"a": 2, "name": "n"}, ["k=v:NoSchedule"], 1.5)),
    max_size=2,
)


def group(children: st.SearchStrategy[Any]) -> st.SearchStrategy[dict[str, Any]]:
    hosts = st.dictionaries(st.sampled_from(HOSTS), VARIABLES | st.none(), max_size=3)
    child_groups = st.dictionaries(st.sampled_from(GROUPS), children, max_size=3)
    return st.fixed_dictionaries({}, optional={"vars": VARIABLES, "hosts": hosts, "children": child_groups})


TREES = group(st.recursive(st.none() | group(st.none()), group, max_leaves=6))


@pytest.fixture(autouse=True)
def without_settings(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(fast_reader, "_configured", lambda: False)


@hypothesis.settings(max_examples=50, deadline=None, suppress_health_check=list(hypothesis.HealthCheck))
@hypothesis.given(tree=TREES, top=st.dictionaries(st.sampled_from(GROUPS), group(st.none()), max_size=1))
def test_fast_inventory_reader_matches_ansible(
    tmp_path: Path, tree: dict[str, Any], top: dict[str, Any]
) -> None:
    file = tmp_path / "i.yml"
    file.write_text(yaml.safe_dump({"all": tree, **top}, sort_keys=False))
    sources = model.Sources(paths=(str(file),))
    fast = fast_reader.read(sources)
    hypothesis.assume(fast is not None and fast.hosts)
    assert fast is not None
    full = ansible_reader.AnsibleInventory(sources)
    assert list(fast.hosts.items()) == list(full.hosts.items())
    for host in ("", *fast.hosts):
        fast_vars, ansible_vars = fast.variables(host), full.variables(host)
        assert {name: fast_vars.unevaluated_value(name) for name in fast_vars} == {
            name: ansible_vars.unevaluated_value(name) for name in ansible_vars
        }


@pytest.mark.parametrize("name", ["inventories/local.yml", "inventories/aws.yml", "templates/inventory.yml"])
def test_shipped_inventories_are_readable_by_fast_reader(name: str) -> None:
    assert fast_reader.read(model.Sources(paths=(str(ROOT / name),))) is not None


def test_fast_reader_detects_ansible_configuration(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.undo()
    monkeypatch.chdir(tmp_path)
    for name in ("ANSIBLE_HASH_BEHAVIOUR", "ANSIBLE_CONFIG"):
        monkeypatch.setenv(name, "x")
        assert fast_reader._configured()
        monkeypatch.delenv(name)
    (tmp_path / "ansible.cfg").write_text("[defaults]\nhash_behaviour = merge\n")
    assert fast_reader._configured()
