"""`/opt` can be a symlink, to a larger disk or on an image-based system. `/proc` shows paths without it."""

import contextlib
import os
import shutil
import subprocess

import pytest
from ansible_collections.kubeforge.machine.plugins.plugin_utils.archives import pack_archive
from ansible_collections.kubeforge.machine.plugins.remote import (
    adoption,
    releases,
    rollback,
    runtime,
    software,
)
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

from kubeforge.software import installed
from kubeforge.ssh import shell

PYTHON = "3.15"


@pytest.fixture
def root(tmp_path):
    (tmp_path / "var/opt/kubeforge").mkdir(parents=True)
    (tmp_path / "opt").symlink_to("var/opt")
    return tmp_path / "opt/kubeforge"


@pytest.fixture
def install(root, tmp_path):
    """Installs the services and packages of a release, and returns whether that changed anything."""
    (tmp_path / f"tree/lib/python{PYTHON}/site-packages/__pycache__").mkdir(parents=True)
    pack_archive(tmp_path / "tree", tmp_path / "tree.tar.gz")

    def install_release(name):
        params = {"root": str(root), "python": PYTHON, "interpreter": "i", "packages": name, "services": name}
        archives = dict.fromkeys(
            ("interpreter_archive", "packages_archive", "services_archive"), str(tmp_path / "tree.tar.gz")
        )
        return runtime.run(params | archives, False)["changed"]

    return install_release


@contextlib.contextmanager
def running(program):
    program.parent.mkdir(parents=True)
    shutil.copy("/bin/sh", program)
    with subprocess.Popen([program], stdin=subprocess.PIPE) as process:
        yield process


def test_installed_services_are_reported_as_unchanged(install):
    assert [install("1"), install("1")] == [True, False]


def test_services_of_the_running_and_the_saved_release_are_not_pruned(install, root, tmp_path):
    install("1")
    releases.save_release("1", str(tmp_path))
    for name in "234":
        install(name)
    assert sorted(os.listdir(root / "services")) == ["1", "3", "4"]
    assert sorted(os.listdir(root / "packages")) == ["1", "3", "4", "python-i"]


def test_version_of_a_running_program_is_not_pruned(root, monkeypatch):
    monkeypatch.setattr(software, "UNIT_TREES", ())
    for name in ("containerd-1.0.0-a", "containerd-3.0.0-c"):
        (root / name).mkdir()
    with running(root / "containerd-2.0.0-b/containerd-shim"):
        software.prune_unused_versions(str(root / "containerd-3.0.0-c"))
    assert sorted(os.listdir(root)) == ["containerd-2.0.0-b", "containerd-3.0.0-c"]


def test_version_of_a_running_program_is_reported(root, tmp_path):
    (tmp_path / "units").mkdir()
    (tmp_path / "units/etcd.service").write_text(f"ExecStart={root}/software/etcd-3.6.14-b/etcd\n")
    script = shell.render(installed.SCRIPT).replace("/etc/systemd/system", f"{tmp_path}/units")
    with running(root / "software/etcd-3.5.33-a/etcd") as etcd:
        script = f"systemctl() {{ echo {etcd.pid}; }}\n{script.replace('/opt/kubeforge', str(root))}"
        output = subprocess.check_output(["sh", "-c", script], text=True)
    lines = output.replace(str(root), "/opt/kubeforge").splitlines()
    assert installed.parse(lines) == {"etcd": installed.Program("3.5.33", from_archive=True)}


def test_rollback_is_refused_if_the_saved_services_are_missing(install, root, tmp_path, monkeypatch):
    install("1")
    releases.save_release("1", str(tmp_path))
    install("2")
    monkeypatch.setattr(releases, "ROOT", str(root))
    assert rollback.run({"units": []}, True)["changed"]
    shutil.rmtree(root / "services/1")
    with pytest.raises(Failure, match=r"the services of release 1 are missing in .*services/1"):
        rollback.run({"units": []}, True)


def test_undone_adoption_keeps_a_symlink_and_the_other_files_behind_it(tmp_path):
    for name in ("opt", "disk/services/1", "disk/theirs"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "opt/kubeforge").symlink_to("../disk")
    adoption.remove_installed_files(str(tmp_path))
    assert os.listdir(tmp_path / "opt/kubeforge") == ["theirs"]
