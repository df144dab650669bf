"""Backups are copied off a leaving machine. Each machine is an SSH server with its own /var/backups."""

import contextlib
import os
import shlex

import pytest
import yaml

from control_plane.apiserver.storage import sqlite_table
from control_plane.lib.datastore_files import archive
from kubeforge import errors
from kubeforge.backups import evacuation
from kubeforge.inventory import load
from kubeforge.state import local as states
from tests.support.ssh_server import SshServer

HISTORY = "0123456789abcdef"


@pytest.fixture
def cluster(tmp_path):
    if os.geteuid() != 0:
        pytest.skip("needs root for the machines' mount namespaces")
    table = sqlite_table.Table(tmp_path / "state.db")
    table.create("/registry/configmaps/default/a", b"{}\n", 0)
    table.commit()
    table.close()
    with contextlib.ExitStack() as stack:
        hosts, servers = {}, {}
        for number, name in enumerate(("cp1", "cp2", "cp3"), 1):
            (tmp_path / name).mkdir()
            mount = shlex.quote(f'mount --bind {tmp_path / name} /var/backups && exec "$@"')
            login = f"unshare --mount sh -c {mount} - {{}}"
            servers[name] = stack.enter_context(contextlib.closing(SshServer({}, login)))
            hosts[name] = {"ansible_host": "127.0.0.1", "ansible_port": servers[name].port}
            hosts[name] |= {"ansible_password": "secret", "kubeforge_address": f"192.0.2.{number}"}
        variables = {"kubeforge": {"name": "one", "api": {"vip": "192.0.2.9"}}}
        document = {"all": {"vars": variables, "children": {"control_plane": {"hosts": hosts}}}}
        (file := tmp_path / "inventory.yml").write_text(yaml.safe_dump(document))
        state = states.ClusterState.for_inventory(file, "one")
        state.create_directory()
        yield load.load(file), state, servers


def write_backup(tmp_path, machine, time):
    (directory := tmp_path / machine / "kubeforge").mkdir(exist_ok=True)
    archive.write(directory / f"one-{time}.tar", archive.Manifest(cluster="one"), tmp_path / "state.db", b"")
    (directory / f".one-{time}.tar.{HISTORY}").touch()
    return directory / f"one-{time}.tar"


def test_only_backups_without_a_copy_are_moved_to_a_reachable_machine(cluster, tmp_path):
    inventory, state, servers = cluster
    only, damaged, _ = (write_backup(tmp_path, "cp1", f"2026010{day}-033000") for day in (1, 2, 3))
    damaged.write_bytes(damaged.read_bytes()[:3000])
    write_backup(tmp_path, "cp3", "20260103-033001")
    servers["cp2"].close()
    stranded = evacuation.find_stranded(inventory, state, inventory.control_plane[:1])
    assert [backup.path.name for backup in stranded.backups] == [only.name, damaged.name]
    for _ in range(2):
        (warning,) = evacuation.evacuate(inventory, state, stranded, lambda *_: None)
        assert damaged.name in warning
    copy = tmp_path / "cp3/kubeforge" / only.name
    assert copy.read_bytes() == only.read_bytes() and copy.stat().st_mode & 0o777 == 0o600
    assert len(list(copy.parent.iterdir())) == 4
    remaining = evacuation.find_stranded(inventory, state, inventory.control_plane[:2])
    assert ([item.path.name for item in remaining.backups], remaining.unreachable) == (
        [damaged.name],
        ("cp2",),
    )


def test_backups_stay_where_they_are_if_no_machine_can_take_them(cluster, tmp_path):
    inventory, state, _ = cluster
    write_backup(tmp_path, "cp1", "20260101-033000")
    stranded = evacuation.find_stranded(inventory, state, inventory.control_plane)
    with pytest.raises(errors.MachineError, match="could not be copied"):
        evacuation.evacuate(inventory, state, stranded, lambda *_: None)
