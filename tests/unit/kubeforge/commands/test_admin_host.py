"""What has to work on any admin host, and what must fail there before machines are created."""

import datetime
import os
import subprocess
import tempfile
from pathlib import Path

import pytest
import yaml

from kubeforge import errors, progress
from kubeforge.change.step import Context
from kubeforge.commands import admin_host, up
from kubeforge.converge import ansible
from kubeforge.inventory import load, ssh_options
from kubeforge.pki import issuing as pki
from kubeforge.providers import provisioning
from kubeforge.providers.local import host, image
from kubeforge.software.bundle import bundles as bundle
from kubeforge.state import local as states

_MACOS_TMPDIR = "/var/folders/zz/zyxvpxvq6csfxvn_n0000000000000/T"


@pytest.mark.parametrize(
    "directory", [_MACOS_TMPDIR, "/tmp/a b", "/var/tmp", "/tmp/" + "x" * 10, "/tmp/" + "x" * 11]
)
def test_ssh_control_sockets_fit_the_limit_of_macos(monkeypatch: pytest.MonkeyPatch, directory: str) -> None:
    monkeypatch.setattr(tempfile, "tempdir", directory)
    monkeypatch.setattr(os, "getuid", lambda: 4294967294)
    socket = f"{ansible.ssh_control_directory(states.ClusterState(Path('/state')))}/{'c' * 40}.{'r' * 16}"
    assert len(socket) <= 103
    assert " " not in socket


@pytest.mark.parametrize(
    "path", ["/a b/c", "/it's/c", '/a "b"/c', "/100%/grün", "/a\\b/c", "/a #b/c", "/${HOME}/c"]
)
def test_ssh_option_escaping_round_trips_file_names(path: str) -> None:
    assert ssh_options.unescape_path(ssh_options.escape_path(path)) == path
    command = ["ssh", "-F/dev/null", "-G", *ssh_options.known_hosts_args(path), "machine"]
    assert f"userknownhostsfile {path}" in subprocess.check_output(command, text=True).splitlines()


def _run_up(directory: Path, monkeypatch: pytest.MonkeyPatch, **settings: object) -> None:
    """Runs `up` for a cloud cluster, and fails the test if that reaches the provider."""
    file = directory / "inventory.yml"
    cloud = {"region": "eu-west-1", "access": {"ssh_from": ["192.0.2.0/24"]}}
    cloud["pools"] = [{"name": "arm", "count": 1, "architecture": "aarch64", "size": "t4g.medium"}]
    variables = {"kubeforge": {"name": "c", "provider": "aws", "cloud": cloud, **settings}}
    file.write_text(yaml.safe_dump({"all": {"vars": variables}}))
    monkeypatch.setattr(provisioning, "provider", lambda *arguments: pytest.fail("machines would be created"))
    state, now = states.ClusterState(directory / "state"), datetime.datetime.now(datetime.UTC)
    up.run(Context(state=state, reporter=progress.SilentReporter(), now=now), load.load(file))


def test_all_architecture_bundles_are_built_before_provisioning(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(targets: list, *arguments: object, **options: object) -> None:
        raise errors.BundleError(" ".join(target.architecture for target in targets))

    monkeypatch.setattr(bundle, "run", fail)
    with pytest.raises(errors.BundleError, match="aarch64 x86_64"):
        _run_up(tmp_path, monkeypatch)


def test_missing_ssh_client_fails_up_before_provisioning(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(errors.MachineError, match="ssh is not installed"):
        _run_up(tmp_path, monkeypatch)


def test_custom_ca_without_key_fails_up_before_provisioning(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    states.write_atomic(tmp_path / "state/pki/ca.crt", "")
    with pytest.raises(errors.StateError, match="lacks its key"):
        _run_up(tmp_path, monkeypatch)


def test_missing_scheduler_plugin_fails_up_before_provisioning(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(errors.ConfigError, match="neither a wheel nor a directory"):
        _run_up(tmp_path, monkeypatch, scheduler={"plugins": ["missing"]})


def test_log_of_the_machine_image_is_not_among_the_machines_keys(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(host, "require_linux_root", lambda: None)
    monkeypatch.setattr(host, "prepare", lambda *arguments: None)
    monkeypatch.setattr(bundle, "run", lambda *arguments, **options: {})
    monkeypatch.setattr(image, "ensure_image", lambda spec, report, log: states.write_atomic(log, "built"))
    inventory = load.load(Path(__file__).parents[4] / "inventories/local.yml")
    state, now = states.ClusterState(tmp_path / "state"), datetime.datetime.now(datetime.UTC)
    admin_host.prepare_admin_host(inventory, state, now, print)
    pki.run(inventory, state, now)
    assert list(state.root.rglob("image.log")) == [state.root / "machines/image.log"]
