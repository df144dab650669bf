"""The reference CNI plugins share a directory with other software's, whose files are never replaced."""

import os

import pytest
from ansible_collections.kubeforge.machine.plugins.remote import cni_plugins
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure


def write_plugin(path, *versions):
    supported = ", ".join(f'"{version}"' for version in versions)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\necho '{{\"supportedVersions\": [{supported}]}}'\n")
    path.chmod(0o755)
    return path.read_text()


@pytest.fixture
def source(tmp_path, monkeypatch):
    monkeypatch.setattr(cni_plugins, "RECORD", f"{tmp_path}/state/record.json")
    monkeypatch.setattr(cni_plugins, "THIRD_PARTY_MARKER", f"{tmp_path}/network-plugin")
    monkeypatch.setattr(cni_plugins, "LINK_TARGETS", (f"{tmp_path}/packaged/",))
    for name in ("bridge", "portmap", "LICENSE"):
        write_plugin(tmp_path / "packaged" / name, "1.0.0")
    return tmp_path / "packaged"


@pytest.fixture
def plugin_directory(tmp_path):
    return tmp_path / "cni/bin"


def run(source, plugin_directory, *, check=False):
    params = {
        "source": str(source),
        "directory": str(plugin_directory),
        "required": ["bridge"],
        "cni_version": "1.0.0",
    }
    result = cni_plugins.run(params, check)
    assert result["changed"] == bool(result["copied"])
    return [os.path.basename(path) for path in result["copied"]]


def test_cni_plugins_are_copied_once_as_executables(source, plugin_directory):
    assert run(source, plugin_directory) == ["bridge", "portmap"]
    assert (plugin_directory / "bridge").lstat().st_mode == 0o100755
    assert (plugin_directory / "bridge").read_text() == (source / "bridge").read_text()
    assert run(source, plugin_directory) == run(source, plugin_directory, check=True) == []


def test_cni_plugins_check_mode_writes_nothing_and_needs_no_package(source, plugin_directory, tmp_path):
    assert run(source, plugin_directory, check=True) == ["bridge", "portmap"]
    assert run(tmp_path / "not-installed", plugin_directory, check=True) == []
    assert list(tmp_path.iterdir()) == [source]


def test_cni_plugin_update_replaces_only_own_copies(source, plugin_directory):
    run(source, plugin_directory)
    foreign = write_plugin(plugin_directory / "portmap", "0.4.0", "1.0.0")
    write_plugin(plugin_directory / "istio-cni", "1.0.0")
    for name in ("bridge", "portmap"):
        updated = write_plugin(source / name, "0.4.0", "1.0.0", "1.1.0")
    assert run(source, plugin_directory) == ["bridge"]
    assert [(plugin_directory / name).read_text() for name in ("bridge", "portmap")] == [updated, foreign]
    assert (plugin_directory / "istio-cni").exists()
    assert cni_plugins.installed_plugin_paths() == [f"{plugin_directory}/bridge"]


def test_preexisting_cni_plugins_are_kept(source, plugin_directory):
    write_plugin(plugin_directory / "bridge", "0.4.0", "1.0.0")
    (plugin_directory / "portmap").symlink_to(source / "portmap")
    assert run(source, plugin_directory) == cni_plugins.installed_plugin_paths() == []


def test_cni_plugin_symlinks_of_earlier_release_become_copies(source, plugin_directory, tmp_path):
    (tmp_path / "network-plugin").write_text("calico\n")
    plugin_directory.mkdir(parents=True)
    (plugin_directory / "bridge").symlink_to(source / "bridge")
    (plugin_directory / "portmap").symlink_to("/bin/true")
    assert run(source, plugin_directory) == ["bridge"]
    assert not (plugin_directory / "bridge").is_symlink()


def test_outdated_third_party_cni_plugin_is_reported_before_any_change(source, plugin_directory):
    write_plugin(plugin_directory / "bridge", "0.3.0", "0.3.1")
    with pytest.raises(Failure, match=r"bin/bridge does not support version 1\.0\.0.*remove it"):
        run(source, plugin_directory)
    assert os.listdir(plugin_directory) == ["bridge"]


def test_interrupted_cni_plugin_update_is_finished_by_next_run(source, plugin_directory, monkeypatch):
    run(source, plugin_directory)
    write_plugin(source / "bridge", "1.0.0", "1.1.0")
    with monkeypatch.context() as patch:
        patch.setattr(os, "replace", replace_failing_in(plugin_directory, os.replace))
        with pytest.raises(OSError, match="no space"):
            run(source, plugin_directory)
    assert run(source, plugin_directory) == ["bridge"]


def replace_failing_in(directory, replace):
    def failing_replace(temporary, path):
        if os.path.dirname(path) == str(directory):
            raise OSError("no space")
        replace(temporary, path)

    return failing_replace


@pytest.mark.parametrize("size", [0, 20])
def test_a_truncated_plugin_is_replaced_even_if_the_record_is_damaged(source, plugin_directory, size):
    run(source, plugin_directory)
    for path in (plugin_directory / "bridge", cni_plugins.RECORD):
        os.truncate(path, size)
    assert run(source, plugin_directory) == ["bridge"]
