"""What a new user meets: a sudo password, files that root created, and the inventory of `init`."""

import datetime
import errno
import io
import os

import msgspec
import pytest
import typer

from kubeforge.cli import common, error_reporting, inventories, main, sudo_user
from kubeforge.converge import backups
from kubeforge.inventory import load
from kubeforge.pki import issuing as pki
from kubeforge.state import identity
from kubeforge.state import local as states

INVENTORY = """
control_plane:
  hosts: {cp1: {ansible_host: 10.0.0.1, ansible_user: admin}}
workers:
  hosts: {w1: {ansible_host: 10.0.0.2, ansible_user: admin, ansible_become_pass: own}}
"""


def run_function(function, *arguments):
    app = typer.Typer()
    app.command()(function)
    return error_reporting.run(app, list(arguments))


def test_prompted_sudo_password_applies_to_machines_without_their_own(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "inventory.yml").write_text(INVENTORY)
    passwords = []

    def command(inventory: common.InventoryOption = None):
        machines = common.open_cluster(inventory)[0].machines
        passwords.extend(machine.variables["ansible_become_password"] for machine in machines)

    monkeypatch.setattr("sys.stdin", io.StringIO("{{ typed }}\n"))
    assert run_function(inventories.with_inventory_options(command), "-K") == 0
    assert passwords == ["{{ typed }}", "own"]
    assert run_function(inventories.with_inventory_options(command), "-K") == 64


def test_file_of_another_user_is_not_reported_as_a_bug(tmp_path, monkeypatch, capsys):
    (tmp_path / ".kubeforge").mkdir()
    monkeypatch.setattr(os, "geteuid", lambda: tmp_path.stat().st_uid + 1)

    def command():
        raise PermissionError(errno.EACCES, "Permission denied", f"{tmp_path}/.kubeforge/a/admin.conf")

    assert run_function(command) == 9
    assert capsys.readouterr().err.endswith(f"sudo chown -R $(id -u) {tmp_path}/.kubeforge\n")


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_state_of_a_run_with_sudo_goes_to_the_owner_of_the_inventory(tmp_path):
    state, cached = tmp_path / ".kubeforge/a", tmp_path / "cached"
    for path in (state / "pki/ca.key", cached):
        states.write_atomic(path, "")
    os.link(cached, state / "wheel")
    (state / "link").symlink_to(cached)
    sudo = {"SUDO_UID": "1234", "SUDO_GID": "1234"}
    sudo_user.return_state(state.parent, sudo)
    assert state.stat().st_uid == 0
    os.chown(tmp_path, 1234, 1234)
    sudo_user.return_state(state.parent, sudo)
    assert [path.stat().st_uid for path in (state.parent, state / "pki/ca.key", cached)] == [1234, 1234, 0]


def test_inventory_of_init_warns_about_backup_keys_only_once_it_has_a_target(tmp_path):
    assert main.run(["init", str(tmp_path / "inventory.yml")]) == 0
    inventory, state = load.load(tmp_path / "inventory.yml"), states.ClusterState(tmp_path / "state")
    now = datetime.datetime.now(datetime.UTC)
    identity.ensure_cluster_identity(state, "my-cluster", now, None)
    pki.run(inventory, state, now)
    settings = inventory.settings
    assert backups.backups_lack_encryption_keys(settings, state)
    assert not backups.exported_backups_lack_encryption_keys(settings, state)
    backup = msgspec.structs.replace(settings.backup, target="operator:backups")
    assert backups.exported_backups_lack_encryption_keys(
        msgspec.structs.replace(settings, backup=backup), state
    )
