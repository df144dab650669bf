"""What `down` and `remove` must not delete on a machine, and how they resume after an interruption."""

import os
import subprocess
from types import SimpleNamespace

import jinja2
import pytest
from ansible_collections.kubeforge.machine.plugins.remote import (
    command,
    managed_files,
    ownership,
    purge,
    releases,
    reset,
    safe_remove,
    users,
)
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

from tests.unit.fake_mounts import pretend_mount_points
from tests.unit.playbooks.machine_files import PLAYBOOK, create, files_below

UID = "0b1f6c1e-8d5a-4f0e-9c57-3a2d1e4b5c6d"


@pytest.fixture
def machine(tmp_path, monkeypatch):
    """An installed machine below `tmp_path`. The reset runs no programs and touches no processes."""
    root, commands = f"{tmp_path}/var/lib/kubeforge", []
    put_files_back = managed_files.put_files_back

    def record(*command, **_):
        commands.append(" ".join(command))

    monkeypatch.setattr(subprocess, "Popen", lambda command, **_: pytest.fail(f"{command} was started"))
    monkeypatch.setattr(managed_files, "ROOT", root)
    monkeypatch.setattr(managed_files, "put_files_back", lambda: put_files_back(root))
    monkeypatch.setattr(releases, "IDENTITY", f"{tmp_path}/etc/kubeforge/machine.json")
    monkeypatch.setattr(purge, "recorded", list)
    for name, replacement in {
        "finish_interrupted_transaction": lambda: None,
        "read_service_ownership": lambda *_: reset.Ownership(),
        "is_unit_active_or_enabled": lambda name: False,
        "_remove_pods": lambda *_: None,
        "succeeds": record,
        "systemd": SimpleNamespace(systemctl=record),
        "kernel": SimpleNamespace(restore_sysctls=lambda **_: record("restore sysctls")),
        "cni_plugins": SimpleNamespace(installed_plugin_paths=list),
        "pwd": SimpleNamespace(getpwall=list),
    }.items():
        monkeypatch.setattr(reset, name, replacement)
    create(
        tmp_path,
        {
            "etc/kubeforge/machine.json": "{}",
            "etc/haproxy/haproxy.cfg": "Written by KubeForge",
            f"var/lib/kubeforge/originals{tmp_path}/etc/haproxy/haproxy.cfg": "the administrator's",
            "var/lib/kubelet/pods/uid/volume/data": "data",
        },
    )
    unused = ("units", "cleanups", "links", "tables", "written", "users", "unused_directories")
    params = {name: [] for name in unused} | {
        "paths": [f"{tmp_path}/etc/kubeforge", f"{tmp_path}/var/lib/kubelet"],
        "services": {"haproxy": [f"{tmp_path}/etc/haproxy/haproxy.cfg"]},
        "linked": {},
        "group": "kubernetes",
        "container_runtime_endpoint": "",
    }
    return SimpleNamespace(params=params, commands=commands)


@pytest.mark.parametrize(
    ("pattern", "expected"), [("pvc-1", ["pvc-1"]), ("*", ["pvc-1", "pvc-2"]), ("gone", [])]
)
def test_reset_leaves_the_kept_volumes_and_nothing_else(machine, tmp_path, pattern, expected):
    volumes = "var/lib/kubeforge/volumes"
    create(
        tmp_path, {f"{volumes}/pvc-1/rows": "", f"{volumes}/pvc-2/rows": "", "var/lib/kubeforge/record": ""}
    )
    params = machine.params | {"kept": [f"{tmp_path}/{volumes}/{pattern}"]}
    params["paths"].append(f"{tmp_path}/{volumes}")
    assert reset.run(params, False)["changed"]
    assert set(files_below(tmp_path)) == {
        "etc/haproxy/haproxy.cfg",
        *(f"{volumes}/{name}/rows" for name in expected),
    }


def test_kept_volume_behind_a_symlink_exposes_none_of_its_neighbors(machine, tmp_path):
    create(tmp_path, {"disk/pvc-1/rows": "", "disk/photos/1.jpg": ""})
    (link := tmp_path / "var/lib/kubeforge/volumes").symlink_to(tmp_path / "disk")
    reset.run(machine.params | {"kept": [f"{link}/pvc-1"]}, False)
    assert set(files_below(tmp_path / "disk")) == {"pvc-1/rows", "photos/1.jpg"}


def test_reset_restores_replaced_files_and_is_idempotent(machine, tmp_path):
    assert reset.run(machine.params, False)["changed"]
    assert files_below(tmp_path) == {"etc/haproxy/haproxy.cfg": "the administrator's"}
    assert not reset.run(machine.params | {"services": {}}, False)["changed"]


def test_reset_in_check_mode_lists_paths_and_deletes_nothing(machine, tmp_path):
    before = files_below(tmp_path)
    assert f"{tmp_path}/var/lib/kubelet: removed" in reset.run(machine.params, True)["diff"]["prepared"]
    assert (files_below(tmp_path), machine.commands) == (before, [])


def test_interrupted_reset_still_restores_replaced_files_when_repeated(machine, tmp_path, monkeypatch):
    def interrupt():
        raise InterruptedError

    with monkeypatch.context() as patch:
        patch.setattr(managed_files, "put_files_back", interrupt)
        with pytest.raises(InterruptedError):
            reset.run(machine.params, False)
    reset.run(machine.params, False)
    assert files_below(tmp_path) == {"etc/haproxy/haproxy.cfg": "the administrator's"}
    assert "restore sysctls" in machine.commands


def test_failed_unmount_keeps_the_volume_and_the_machine_identity(machine, tmp_path, monkeypatch):
    """Without the identity, the next `remove` would skip the machine as not being in the cluster."""
    pretend_mount_points(monkeypatch, safe_remove, tmp_path / "var/lib/kubelet/pods/uid/volume")
    with pytest.raises(Failure, match="pods/uid/volume: refusing to remove a mount point"):
        reset.run(machine.params, False)
    assert {"var/lib/kubelet/pods/uid/volume/data", "etc/kubeforge/machine.json"} <= set(
        files_below(tmp_path)
    )


def test_reset_empties_a_data_directory_that_is_a_mount_point(machine, tmp_path, monkeypatch):
    pretend_mount_points(monkeypatch, safe_remove, tmp_path / "var/lib/kubelet")
    reset.run(machine.params, False)
    assert os.listdir(tmp_path / "var/lib/kubelet") == []


def test_reset_keeps_another_disk_below_its_own_directory(machine, tmp_path, monkeypatch):
    create(tmp_path, {"var/lib/kubeforge/disk/photo": "cat"})
    pretend_mount_points(monkeypatch, safe_remove, tmp_path / "var/lib/kubeforge/disk")
    reset.run(machine.params, False)
    assert files_below(tmp_path / "var") == {"lib/kubeforge/disk/photo": "cat"}


def test_reset_removes_only_the_unused_directories_that_are_empty(machine, tmp_path):
    create(tmp_path, {"cni/podman/network.json": "{}"})
    (tmp_path / "cni/empty").mkdir()
    reset.run(machine.params | {"unused_directories": [f"{tmp_path}/cni/*"]}, False)
    assert os.listdir(tmp_path / "cni") == ["podman"]


def test_reset_deletes_only_the_users_that_kubeforge_created(machine, monkeypatch):
    members = ["gateway", "cluster-dns", "metrics-relay"]
    homes = dict.fromkeys([*members, "metrics-server", "nobody"], "/nonexistent") | {
        "gateway": "/home/gateway"
    }
    monkeypatch.setattr(users, "list_group_members", lambda group: members)
    ownership.record_existing_user("metrics-relay")
    reset.pwd.getpwall = lambda: [SimpleNamespace(pw_name=name, pw_dir=home) for name, home in homes.items()]
    reset.run(machine.params | {"users": [*members, "metrics-server"]}, False)
    assert [command for command in machine.commands if "userdel" in command] == ["userdel cluster-dns"]


@pytest.mark.parametrize("name", [b"a\xe9b", b"a\rb", b"a\x0cb", "a\u00a0b".encode(), "a\u2028b".encode()])
def test_reset_unmounts_mount_points_with_unusual_names(name, tmp_path, monkeypatch):
    point, commands = os.fsencode(tmp_path) + b"/" + name, []
    (tmp_path / "mountinfo").write_bytes(b"1 2 0:1 / %s rw\n1 2 0:1 / /media/%s rw\n" % (point, name))
    monkeypatch.setattr(
        reset, "open", lambda _, *args, **options: (tmp_path / "mountinfo").open(*args, **options), False
    )
    monkeypatch.setattr(reset, "succeeds", lambda *command: commands.append(command))
    reset._unmount_under_prefixes([f"{tmp_path}/"])
    assert commands == [("umount", "--lazy", os.fsdecode(point))]


def test_reset_deletes_only_kubeforges_volumes_in_a_custom_directory(tmp_path):
    task, environment = PLAYBOOK[-1]["tasks"][0], jinja2.Environment(autoescape=False)
    variables = task["vars"] | {"kubeforge_node_storage_path": str(tmp_path), "kubeforge_network_plugin": {}}
    patterns = [
        environment.from_string(path).render(variables) for path in task["kubeforge.machine.reset"]["paths"]
    ]
    # The second name is that of a volume of local-path-provisioner, which k3s uses.
    foreign = ["snapshot-2024.tar", f"pvc-{UID}_shop_db/data", "pvc-notes.txt", "new-snapshot-script.sh"]
    managed = [f"{prefix}-{UID}/data" for prefix in ("pvc", "snapshot", "new-pvc", "new-snapshot")]
    create(tmp_path, dict.fromkeys(foreign + managed, ""))
    paths = [pattern for pattern in patterns if pattern.startswith(f"{tmp_path}/")]
    params = {"paths": paths, "services": {}, "written": [], "linked": {}}
    reset.remove_paths(reset._paths_to_remove(params, reset.Ownership()))
    assert set(files_below(tmp_path)) == set(foreign)


def test_purge_keeps_needed_packages_and_those_that_were_already_removable(monkeypatch):
    installed, automatic = {"old-kernel", "haproxy", "containerd"}, {"old-kernel"}

    def apt(*command):
        removable = (installed & automatic) - {"containerd"}  # Docker depends on it.
        if command[0] == "apt-mark":
            (automatic.update if command[1] == "auto" else automatic.difference_update)(command[2:])
        elif "--simulate" not in command:
            installed.difference_update(removable)
        return "".join(f"Purg {name} [1.0]\n" for name in removable)

    monkeypatch.setattr(purge, "_run", apt)
    with purge.Marked(["containerd", "haproxy"]) as marked:
        assert marked.needed == ["containerd"]
        marked.remove()
    assert installed == {"old-kernel", "containerd"}
    assert "old-kernel" in automatic


def save_etcd_snapshot(top, **programs):
    """Runs the playbook's script below `top`, with shell commands in place of `programs`."""
    script = PLAYBOOK[0]["tasks"][-1]["kubeforge.machine.shell"]["script"]
    script = script.replace("{{ backup }}", f"{top}/backups/etcd.db").replace("/var/lib/etcd", f"{top}/etcd")
    create(top, {"etcd/member/snap/db": "database", "backups/etcd.db": "earlier"})
    for name, body in ({"pgrep": "true", "etcdctl": "false"} | programs).items():
        create(top, {f"bin/{name}": f"#!/bin/sh\nfor last; do :; done\n{body}\n"})
        (top / "bin" / name).chmod(0o755)
    environment = {"PATH": f"{top}/bin:{os.defpath}"}
    return subprocess.run(["/bin/sh", "-c", script], env=environment, capture_output=True, check=False)


@pytest.mark.parametrize(
    ("programs", "saved"),
    [
        pytest.param({"etcdctl": 'printf snapshot >"$last"'}, "snapshot", id="healthy"),
        pytest.param({}, "database", id="no-quorum"),
        pytest.param({"pgrep": "false"}, "earlier", id="stopped-by-an-interrupted-run"),
    ],
)
def test_down_saves_an_etcd_snapshot(tmp_path, programs, saved):
    assert save_etcd_snapshot(tmp_path, **programs).returncode == 0
    assert files_below(tmp_path / "backups") == {"etcd.db": saved}


def test_down_fails_and_keeps_the_earlier_etcd_snapshot_if_the_disk_is_full(tmp_path):
    result = save_etcd_snapshot(tmp_path, cp='printf data >"$last"; false')
    assert result.returncode != 0
    assert b"cannot save" in result.stderr
    assert files_below(tmp_path / "backups") == {"etcd.db": "earlier"}


def test_repeated_down_needs_no_etcd_snapshot_once_the_data_is_gone(tmp_path):
    """An unrelated etcd process is running."""
    assert save_etcd_snapshot(tmp_path, pgrep=f"rm -r '{tmp_path}/etcd'").returncode == 0
    assert files_below(tmp_path / "backups") == {"etcd.db": "earlier"}


def test_reset_keeps_a_directory_with_our_name_that_our_service_never_used(machine, tmp_path, monkeypatch):
    monkeypatch.setattr(ownership, "DIRECTORIES", {"log-shipper": f"{tmp_path}/log/log-shipper"})
    monkeypatch.setattr(command, "UNITS", f"{tmp_path}/units")
    create(tmp_path, {"log/log-shipper/theirs.log": "text"})
    reset.run(machine.params | {"paths": [f"{tmp_path}/log/log-shipper"]}, False)
    assert files_below(tmp_path / "log") == {"log-shipper/theirs.log": "text"}


def test_bundled_python_is_removed_last_if_opt_is_a_link(tmp_path, monkeypatch):
    """As on Fedora CoreOS. An interrupted reset can only be repeated while the machine has a Python."""
    programs = tmp_path / "var/opt/kubeforge/base/0123456789ab/bin"
    programs.mkdir(parents=True)
    (tmp_path / "opt").symlink_to("var/opt")
    (tmp_path / "opt/kubeforge/bin").symlink_to(programs)
    monkeypatch.setattr(reset, "_OWN_PYTHON", f"{programs}/python3.13")
    names = ("kubeforge", "kubeforge/bin", "kubeforge/base", "kubeforge/services")
    assert [reset._holds_identity(f"{tmp_path}/opt/{name}") for name in names] == [True, True, True, False]
