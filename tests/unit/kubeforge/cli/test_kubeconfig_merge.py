"""The kubeconfigs of several clusters can be used together."""

import datetime
import os
import stat

import pytest
import yaml

from control_plane.api import yamltext
from kubeforge.cli import main
from kubeforge.inventory import load
from kubeforge.pki import issuing
from kubeforge.state import local as states


@pytest.fixture
def config(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("KUBECONFIG", raising=False)
    return tmp_path / ".kube/config"


def create_cluster(directory, name, address):
    directory.mkdir()
    hosts = {"control_plane": {"hosts": {"cp1": {"ansible_host": address}}}}
    path = directory / "inventory.yml"
    path.write_text(yaml.safe_dump({"all": {"vars": {"kubeforge": {"name": name}}, "children": hosts}}))
    state = states.ClusterState.for_inventory(path, name)
    issuing.run(load.load(path), state, datetime.datetime.now(datetime.UTC))
    return state


def merge(state, *options):
    return main.run(["kubeconfig", "--merge", "-i", str(state.root.parents[1] / "inventory.yml"), *options])


def credentials(path, context=""):
    document = yaml.safe_load(path.read_text())
    entries = {
        key: {item["name"]: item[key] for item in document[f"{key}s"]}
        for key in ("user", "cluster", "context")
    }
    selected = entries["context"][context or document["current-context"]]
    return entries["cluster"][selected["cluster"]], entries["user"][selected["user"]]


def test_each_merged_cluster_keeps_its_own_credentials(tmp_path, config, monkeypatch):
    first = create_cluster(tmp_path / "a", "first", "10.0.0.1")
    second = create_cluster(tmp_path / "b", "second", "10.0.0.2")
    names = [yaml.safe_load(state.kubeconfig.read_text())["users"][0]["name"] for state in (first, second)]
    assert names[0] != names[1]
    monkeypatch.setenv("KUBECONFIG", str(first.kubeconfig))  # as `up` suggests
    assert merge(first) == merge(second) == 0
    assert credentials(config, "first") == credentials(first.kubeconfig)
    assert credentials(config) == credentials(second.kubeconfig)
    assert config.stat().st_mode & 0o777 == 0o600


def test_merge_updates_a_recreated_cluster_and_keeps_the_users_settings(tmp_path, config):
    assert merge(create_cluster(tmp_path / "a", "shop", "10.0.0.1")) == 0
    document = yaml.safe_load(config.read_text())
    document["contexts"][0]["context"]["namespace"] = "web"
    document["users"].append({"name": "other", "user": {"token": "t"}})
    (tmp_path / "dotfile").write_text(yaml.safe_dump(document))
    config.unlink()
    config.symlink_to(tmp_path / "dotfile")
    recreated = create_cluster(tmp_path / "b", "shop", "10.0.0.1")
    assert merge(recreated) == 0
    assert config.is_symlink() and credentials(config) == credentials(recreated.kubeconfig)
    merged = yaml.safe_load(config.read_text())
    assert merged["contexts"] == document["contexts"] and merged["users"][1] == document["users"][1]


def test_another_cluster_of_the_same_name_needs_another_context(tmp_path, config):
    first = create_cluster(tmp_path / "a", "my-cluster", "10.0.0.1")
    second = create_cluster(tmp_path / "b", "my-cluster", "10.0.0.2")
    assert (merge(first), merge(second), merge(second, "--context", "lab")) == (0, 64, 0)
    assert credentials(config, "my-cluster") == credentials(first.kubeconfig)
    assert credentials(config, "lab") == credentials(second.kubeconfig)


def test_invalid_or_locked_kubeconfig_is_left_alone(tmp_path, config):
    state = create_cluster(tmp_path / "a", "shop", "10.0.0.1")
    config.parent.mkdir()
    for content in ("[a]", "{", "clusters: [1]", "users: [{}]"):
        config.write_text(content)
        assert merge(state) == 9 and config.read_text() == content
    config.write_text("")
    config.with_suffix(".lock").touch()
    assert merge(state) == 9 and config.read_text() == ""


def test_kubectl_reads_the_same_values_after_a_merge(tmp_path, config):
    """PyYAML's dialect differs from kubectl's, which rejects the whole file if a string becomes a number."""
    config.parent.mkdir()
    config.write_text(
        "users:\n- name: 'y'\n  user:\n    token: 12:30\n"
        "    exec: {args: ['012345678901', '1e3', '0o17', 'true', 2027-01-01T00:00:00Z]}\n"
    )
    (user,) = yamltext.load(config.read_bytes())["users"]
    assert merge(create_cluster(tmp_path / "a", "shop", "10.0.0.1")) == 0
    assert yamltext.load(config.read_bytes())["users"][0] == user


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_merge_by_root_leaves_a_users_kubeconfig_to_that_user(tmp_path, config):
    """`sudo -E` and the sudo of macOS keep HOME."""
    state = create_cluster(tmp_path / "a", "shop", "10.0.0.1")
    os.chown(tmp_path, 1234, 1235)
    for _ in ("creates the file", "replaces it"):
        assert merge(state) == 0
        assert {(path.stat().st_uid, path.stat().st_gid) for path in (config.parent, config)} == {
            (1234, 1235)
        }

    roots_file = state.root / "config"
    roots_file.touch()
    config.unlink()
    config.symlink_to(roots_file)
    assert merge(state) == 0
    assert roots_file.stat().st_uid == 0


def test_merge_does_not_replace_a_special_file(tmp_path, config, monkeypatch, capsys):
    state, socket_path = create_cluster(tmp_path / "a", "shop", "10.0.0.1"), tmp_path / "special"
    os.mknod(socket_path, stat.S_IFSOCK | 0o600)
    (tmp_path / "link").symlink_to(socket_path)
    for path in (socket_path, tmp_path / "link", tmp_path):
        monkeypatch.setenv("KUBECONFIG", str(path))
        assert merge(state) == 64
        assert "is not a regular file" in " ".join(capsys.readouterr().err.split())
    assert socket_path.is_socket()


def test_user_of_another_clusters_context_is_kept(tmp_path, config):
    state, user = create_cluster(tmp_path / "a", "shop", "10.0.0.1"), "kubernetes-admin@shop"
    document = {
        "clusters": [{"name": "old", "cluster": {"server": "https://old.example"}}],
        "users": [{"name": user, "user": {"token": "only-copy"}}],
        "contexts": [{"name": "old", "context": {"cluster": "old", "user": user}}],
    }
    config.parent.mkdir()
    config.write_text(yaml.safe_dump(document))
    assert merge(state) == 64
    assert merge(state, "--context", "new") == 0
    assert credentials(config, "old")[1] == {"token": "only-copy"}


def test_second_context_for_the_same_cluster_gets_the_new_credentials(tmp_path, config):
    assert merge(create_cluster(tmp_path / "a", "shop", "10.0.0.1")) == 0
    document = yaml.safe_load(config.read_text())
    document["contexts"].append(document["contexts"][0] | {"name": "web"})
    config.write_text(yaml.safe_dump(document))
    recreated = create_cluster(tmp_path / "b", "shop", "10.0.0.1")
    assert merge(recreated) == 0
    assert credentials(config, "web") == credentials(recreated.kubeconfig)
