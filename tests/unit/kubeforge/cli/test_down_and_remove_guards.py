"""`down` and `remove` spare other clusters' machines and state, and keep the state when they fail."""

import contextlib
import hashlib
import os

import pytest

from kubeforge import errors
from kubeforge.cli import common, main
from kubeforge.consent import Consent
from kubeforge.converge import playbooks as converge
from kubeforge.destruction import machines as destruction
from kubeforge.inventory import members
from kubeforge.membership import removal as membership
from kubeforge.preflight import facts
from kubeforge.preflight import inspection as preflight
from kubeforge.ssh import client as ssh
from kubeforge.state import identity
from kubeforge.state import local as states
from tests.unit.kubeforge.cli import cluster_with_volumes

cluster = cluster_with_volumes.cluster

CA_CHECKSUM = hashlib.sha256(b"our CA").hexdigest()
MEMBER = f"authorities={CA_CHECKSUM}"
OTHER_CLUSTERS = [
    pytest.param("authorities=other", id="another-ca"),
    pytest.param("foreign=k3s /var/lib/rancher/k3s", id="k3s"),
    pytest.param("foreign=RKE2 /var/lib/rancher/rke2", id="rke2"),
]


@pytest.fixture
def playbooks(monkeypatch):
    """Records the playbooks that would run."""
    played = []
    fingerprint = identity.Fingerprint(id="", authorities=frozenset({CA_CHECKSUM}))
    monkeypatch.setattr(identity, "cluster_fingerprint", lambda state: fingerprint)
    monkeypatch.setattr(common, "working", lambda *_, **__: contextlib.nullcontext())
    monkeypatch.setattr(converge, "write_ansible_inventory", lambda *_: None)
    monkeypatch.setattr(converge, "play", lambda *_, playbook, **__: played.append(playbook))
    return played


def failing_playbook(*_, **__):
    raise errors.ConvergeError("node1: a volume is still mounted")


def run_down(cluster, monkeypatch, fact_lines):
    monkeypatch.setattr(preflight, "gather_all_facts", lambda *_: ({"node1": facts.parse(fact_lines)}, []))
    return main.run(["down", "--yes", "-i", str(cluster[0].path)])


def reset_node(cluster, *, force=False):
    inventory, state = cluster
    member = members.from_machine(inventory, inventory.find_machine("node1"))
    clearance = destruction.Clearance(destruction.Verdict())
    return membership._reset_machines(inventory, state, [member], clearance, lambda *_: None, force=force)


@pytest.mark.parametrize("fact_lines", OTHER_CLUSTERS)
def test_down_refuses_a_machine_of_another_cluster(cluster, playbooks, monkeypatch, fact_lines):
    assert run_down(cluster, monkeypatch, fact_lines) != 0
    assert playbooks == []
    assert (cluster[1].pki_dir / "ca.key").exists()


@pytest.mark.parametrize(
    "fact_lines",
    [
        pytest.param(MEMBER, id="member"),
        pytest.param(f"{MEMBER}\nforeign=kubeadm /var/lib/kubelet/kubeadm-flags.env", id="adopted"),
        pytest.param("", id="already-reset"),
    ],
)
def test_down_resets_the_clusters_own_machines(cluster, playbooks, monkeypatch, fact_lines):
    assert run_down(cluster, monkeypatch, fact_lines) == 0
    assert (playbooks, cluster[1].exists()) == (["playbooks/reset.yml"], False)


def test_down_keeps_the_state_if_a_reset_fails(cluster, playbooks, monkeypatch):
    monkeypatch.setattr(converge, "play", failing_playbook)
    assert run_down(cluster, monkeypatch, MEMBER) != 0
    assert (cluster[1].pki_dir / "ca.key").exists()


def test_down_keeps_and_names_the_target_of_a_symlinked_state_directory(
    cluster, playbooks, monkeypatch, tmp_path, capsys
):
    state = cluster[1]
    state.root.symlink_to(state.root.rename(tmp_path / "vault"))
    assert run_down(cluster, monkeypatch, MEMBER) == 0
    assert not state.exists()
    assert (tmp_path / "vault/pki/ca.key").exists()
    assert f"{tmp_path}/vault" in capsys.readouterr().out


def test_state_removal_keeps_other_clusters_and_removes_the_parent_with_the_last(tmp_path):
    shop, blog = (
        states.ClusterState.for_inventory(tmp_path / "hosts.yml", name) for name in ("shop", "blog")
    )
    shop.create_directory()
    blog.create_directory()
    (shop.root / "link").symlink_to(blog.root)
    shop.remove()
    assert sorted(os.listdir(tmp_path / ".kubeforge")) == [".gitignore", "blog"]
    blog.remove()
    assert os.listdir(tmp_path) == []


def test_state_removal_keeps_a_symlinked_parent_directory(tmp_path):
    (tmp_path / "vault").mkdir()
    (tmp_path / ".kubeforge").symlink_to(tmp_path / "vault")
    state = states.ClusterState.for_inventory(tmp_path / "hosts.yml", "shop")
    state.create_directory()
    state.remove()
    assert not state.exists()
    assert (tmp_path / ".kubeforge").is_dir()


@pytest.mark.parametrize("fact_lines", OTHER_CLUSTERS)
def test_remove_does_not_reset_a_machine_of_another_cluster(cluster, playbooks, monkeypatch, fact_lines):
    monkeypatch.setattr(preflight, "gather_facts", lambda *_: facts.parse(fact_lines))
    reset_node(cluster)
    assert playbooks == []


def test_remove_reports_an_unreachable_machine_as_still_installed(cluster, playbooks, monkeypatch):
    def unreachable(*_):
        raise ssh.Unreachable("node1", "connection refused", "start the machine")

    monkeypatch.setattr(preflight, "gather_facts", unreachable)
    (note,) = reset_node(cluster)
    assert "still installed" in note
    assert playbooks == []


def test_remove_continues_after_a_failed_reset_only_with_force(cluster, playbooks, monkeypatch):
    monkeypatch.setattr(preflight, "gather_facts", lambda *_: facts.parse(MEMBER))
    monkeypatch.setattr(converge, "play", failing_playbook)
    with pytest.raises(errors.ConvergeError):
        reset_node(cluster)
    (note,) = reset_node(cluster, force=True)
    assert "still mounted" in note


def test_remove_refuses_the_last_datastore_member_even_with_force(cluster, playbooks, monkeypatch):
    inventory, state = cluster
    member = members.from_machine(inventory, inventory.find_machine("node1"))
    monkeypatch.setattr(members, "read", lambda state: {"node1": member})
    with pytest.raises(errors.VerifyError, match="would lose all of the cluster's data"):
        membership.remove_machines(inventory, state, [member], lambda *_: None, Consent(force=True))
    assert playbooks == []
