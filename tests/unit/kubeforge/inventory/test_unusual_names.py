"""Variable names that YAML does not read as text, and paths that only look like a user's home directory."""

import pytest

from kubeforge import errors
from kubeforge.backups import locations
from kubeforge.inventory import load
from kubeforge.software import selection as software
from kubeforge.watch import inventory_source
from tests.unit.kubeforge.inventories import write

HOST = "control_plane: {hosts: {cp1: {ansible_host: 192.0.2.11, %s}}}"


@pytest.mark.parametrize("name", ["8080", "on", "1.5", "2027-01-02", "null"])
@pytest.mark.parametrize("scope", ["all", "host", "group_vars"])
def test_variable_with_a_name_that_is_not_text_is_accepted(tmp_path, name, scope):
    path = write(tmp_path, "", HOST % (f"{name}: x" if scope == "host" else "other: y"))
    if scope == "all":
        path.write_text(path.read_text().replace("  vars:\n", f"  vars:\n    {name}: x\n"))
    elif scope == "group_vars":
        (tmp_path / "group_vars").mkdir()
        (tmp_path / "group_vars/all.yml").write_text(f"{name}: x\n")
    (machine,) = load.load(path).machines
    assert machine.address == "192.0.2.11" and "x" in machine.variables.values()


def test_ssh_key_of_an_unknown_user_is_a_relative_path(tmp_path):
    inventory = load.load(write(tmp_path, "", HOST % "ansible_ssh_private_key_file: ~.ssh/key"))
    assert str(inventory.machines[0].ssh_key).endswith("~.ssh/key")


@pytest.mark.parametrize("directory", ["programs", "programs/arm64"])
def test_watch_notices_a_new_binary_of_upstream(tmp_path, directory):
    inventory = load.load(
        write(tmp_path, "upstream: {version: 1.37.0, path: programs, components: [kubelet]}")
    )
    (tmp_path / directory).mkdir(parents=True)
    before = inventory_source.local_files_fingerprint(inventory)
    (tmp_path / directory / "kubelet").touch()
    assert inventory_source.local_files_fingerprint(inventory) != before


def test_watch_notices_an_archive_whose_name_starts_with_a_tilde(tmp_path):
    inventory = load.load(write(tmp_path, "images: {archives: [~app.tar]}"))
    before = inventory_source.local_files_fingerprint(inventory)
    (tmp_path / "~app.tar").touch()
    assert inventory_source.local_files_fingerprint(inventory) != before


def test_backup_directory_of_an_unknown_user_is_next_to_the_inventory(tmp_path):
    inventory = load.load(write(tmp_path, "backup: {schedule: '@daily', target: 'operator:~saved-backups'}"))
    assert locations.local_directory(inventory) == tmp_path / "~saved-backups"


def test_binaries_in_the_directory_of_an_unknown_user_are_reported_as_missing(tmp_path):
    inventory = load.load(write(tmp_path, "upstream: {version: 1.34.3, path: programsaries}"))
    with pytest.raises(errors.BundleError, match=r"cannot read .*programsaries/kubelet"):
        software.fetch_package(inventory, "kubelet", "1.34.3", "x86_64", print)
