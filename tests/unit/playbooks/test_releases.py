"""What a machine keeps of the previous release, and how it is restored."""

import hashlib
import os
import re
import tarfile
from pathlib import Path

import pytest
from ansible_collections.kubeforge.machine.plugins.remote import (
    adoption,
    adoption_files,
    datastore,
    releases,
    rollback,
    software,
)
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

UNIT = "/etc/systemd/system/kubelet.service"
CONFIG = "/var/lib/kubelet/config.yaml"
SIGNED = "# Written by KubeForge\n"


@pytest.fixture
def machine_root(tmp_path: Path) -> str:
    """A machine's file system with a release and a third-party unit."""
    write(tmp_path, UNIT, f"{SIGNED}old")
    write(tmp_path, CONFIG, f"{SIGNED}old")
    write(tmp_path, "/etc/systemd/system/theirs.service", "theirs")
    write(tmp_path, releases.MARK, SIGNED)
    (tmp_path / "opt/kubeforge/services/a").mkdir(parents=True)
    (tmp_path / "opt/kubeforge/venv").symlink_to(tmp_path / "opt/kubeforge/services/a")
    return str(tmp_path)


def write(machine_root: Path | str, path: str, text: str) -> None:
    file = Path(f"{machine_root}{path}")
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)


def read(machine_root: str, path: str) -> str:
    return Path(f"{machine_root}{path}").read_text()


def test_rollback_restores_release_files_and_keeps_third_party_files(machine_root: str) -> None:
    releases.save_release("1", machine_root)
    write(machine_root, UNIT, f"{SIGNED}new")
    write(machine_root, "/etc/systemd/system/new.service", SIGNED)
    write(machine_root, "/etc/systemd/system/theirs.service", "changed by them")
    changed, newer = rollback.restore_saved_files(f"{machine_root}{releases.ROOT}/releases/1", machine_root)
    assert (changed, newer) == ([UNIT], ["/etc/systemd/system/new.service"])
    assert read(machine_root, UNIT) == f"{SIGNED}old"
    assert read(machine_root, "/etc/systemd/system/theirs.service") == "changed by them"


def test_rollback_does_not_wait_for_a_gateway_without_credentials(machine_root: str) -> None:
    units = ["kubelet", "gateway", "gateway-haproxy"]
    assert rollback.units_that_can_start(units, machine_root) == ["kubelet"]
    write(machine_root, "/etc/kubernetes/gateway.conf", "")
    assert rollback.units_that_can_start(units, machine_root) == units


def test_interrupted_upgrade_keeps_original_saved_release_files(machine_root: str) -> None:
    releases.save_release("1", machine_root)
    write(machine_root, UNIT, f"{SIGNED}half new")
    releases.save_release("1", machine_root)
    assert read(machine_root, f"{releases.ROOT}/releases/1/files{UNIT}") == f"{SIGNED}old"


def test_only_latest_saved_release_and_its_services_are_kept(machine_root: str) -> None:
    releases.save_release("1", machine_root)
    releases.save_release("2", machine_root)
    assert releases.saved_release_names(machine_root) == ["2"]
    assert releases.referenced_service_directories(f"{machine_root}{releases.ROOT}") == {
        f"{machine_root}{releases.ROOT}/services/a"
    }


def test_machine_without_release_record_reports_first_release_or_none(
    machine_root: str, tmp_path: Path
) -> None:
    assert releases.current_release(machine_root) == "0.1.0"
    assert releases.current_release(str(tmp_path / "fresh")) == ""
    assert releases.write_identity({"release": "2"}, machine_root) and not releases.write_identity(
        {"release": "2"}, machine_root
    )
    assert releases.current_release(machine_root) == "2"


OLD = "[Service]\nExecStart=/opt/kube-apiserver \\\n  --v=2\nUser=x\n"


def test_rollback_keeps_api_server_encryption_provider_flag() -> None:
    flag = "  --encryption-provider-config=/e.yaml"
    for now in (f"ExecStart=/a \\\n{flag} \\\n  --v=2\n", f"ExecStart=/a \\\n{flag}\nUser=x\n"):
        assert rollback.with_current_encryption_flags(OLD, now) == OLD.replace(
            "  --v=2", f"{flag} \\\n  --v=2"
        )
    assert rollback.with_current_encryption_flags(OLD, OLD) == OLD


def test_rollback_leaves_etcd_and_containerd_from_release_archives_alone(machine_root):
    write(machine_root, "/etc/systemd/system/etcd.service", f"{SIGNED}ExecStart=/usr/bin/etcd")
    write(machine_root, "/etc/containerd/config.toml", f"{SIGNED}version = 2")
    releases.save_release("1", machine_root)
    for name in ("etcd", "containerd"):
        write(
            machine_root,
            f"/etc/systemd/system/{name}.service",
            f"{SIGNED}ExecStart=/opt/kubeforge/software/x/{name}",
        )
    write(machine_root, "/etc/containerd/config.toml", f"{SIGNED}version = 3")
    assert rollback.restore_saved_files(f"{machine_root}{releases.ROOT}/releases/1", machine_root) == ([], [])


def test_software_package_is_tested_on_install_and_unused_versions_pruned(machine_root, monkeypatch):
    monkeypatch.setattr(software, "UNIT_TREES", (machine_root,))
    for path in ("/s/etcd-1.0.0-a/etcd", "/s/etcd-2.0.0-b/etcd", "/s/runc-1.0.0-c/runc", "/etcd"):
        write(machine_root, path, "#!/bin/sh\necho etcd Version: 3.6.14")
    write(machine_root, UNIT, f"ExecStart={machine_root}/s/etcd-2.0.0-b/etcd")
    with tarfile.open(f"{machine_root}/upload", "w") as archive:
        archive.add(f"{machine_root}/etcd", "../etcd")

    def install(version):
        directory, digest = (
            f"{machine_root}/s/etcd-{version}-d",
            hashlib.sha256(Path(machine_root, "upload").read_bytes()),
        )
        package = {
            "directory": directory,
            "sha256": digest.hexdigest(),
            "program": "etcd",
            "version": version,
        }
        return software.run(
            {"packages": [package], "service": "", "uploads": {directory: f"{machine_root}/upload"}}, False
        )

    with pytest.raises(Failure, match="but it prints"):
        install("3.6.1")
    assert install("3.6.14")["changed"] and not install("3.6.14")["changed"]
    assert sorted(entry.name for entry in Path(machine_root, "s").iterdir()) == [
        "etcd-2.0.0-b",
        "etcd-3.6.14-d",
        "runc-1.0.0-c",
    ]


def test_resumed_adoption_still_restores_original_files(machine_root):
    adoption_files.save(machine_root)
    write(machine_root, CONFIG, "ours")
    write(machine_root, f"{UNIT}.d/10-kubeadm.conf", SIGNED)
    adoption_files.save(machine_root)
    adoption_files.restore("kubelet", machine_root)
    assert read(machine_root, CONFIG) == f"{SIGNED}old" and not list(
        Path(f"{machine_root}{UNIT}.d").iterdir()
    )


def test_undone_adoption_forgets_that_the_datastore_had_data(machine_root):
    """Otherwise the API server of a later, new cluster on this machine would refuse to start."""
    write(machine_root, f"{datastore.RECORD}/had-data", "")
    adoption.remove_installed_files(machine_root)
    assert not Path(machine_root + datastore.RECORD).exists()
    assert read(machine_root, "/etc/systemd/system/theirs.service") == "theirs"


def test_apt_settings_of_all_roles_belong_to_the_release(machine_root):
    """A rollback and `adopt --undo` remove only these files."""
    tasks = "".join(path.read_text() for path in Path(__file__).parents[3].glob("roles/*/tasks/*.yml"))
    paths = set(re.findall(r"dest: (/etc/apt/[\w./-]+)", tasks))
    for path in paths:
        write(machine_root, path, SIGNED)
    assert paths and paths <= set(releases.release_file_paths(machine_root))


PROXY = (
    "/etc/kubeforge/containerd-proxy.env",
    "/etc/systemd/system/containerd.service.d/kubeforge-proxy.conf",
)


def set_proxy(machine_root, url):
    for path in PROXY:
        Path(f"{machine_root}{path}").unlink(missing_ok=True)
        if url:
            write(machine_root, path, f"{SIGNED}{url}")


@pytest.mark.parametrize(("old", "new"), [("a", "b"), ("a", ""), ("", "b"), ("a", "a"), ("", "")])
def test_rollback_reverts_the_proxy_of_containerd_and_marks_it_for_a_restart(machine_root, old, new):
    write(machine_root, "/etc/containerd/config.toml", SIGNED)
    config = Path(machine_root, "etc/containerd/config.toml")
    os.utime(config, (0, 0))
    set_proxy(machine_root, old)
    releases.save_release("1", machine_root)
    set_proxy(machine_root, new)
    _, newer = rollback.restore_saved_files(f"{machine_root}{releases.ROOT}/releases/1", machine_root)
    assert sorted(newer) == (list(PROXY) if new and not old else [])
    if old:
        assert [read(machine_root, path) for path in PROXY] == [f"{SIGNED}{old}"] * 2
    assert (config.stat().st_mtime > 0) == (old != new)


def test_revert_of_an_upgrade_never_goes_back_to_an_even_older_release(monkeypatch):
    monkeypatch.setattr(releases, "current_release", lambda: "0.8.0")
    monkeypatch.setattr(releases, "saved_release_names", lambda: ["0.7.0"])
    assert not rollback.run({"units": [], "release": "0.8.0"}, True)["changed"]
    assert rollback.run({"units": [], "release": "0.7.0"}, True)["changed"]


def test_machine_refuses_to_return_to_a_release_before_0_7(monkeypatch) -> None:
    monkeypatch.setattr(releases, "saved_release_names", lambda: ["0.6.0+1a2b3c4d"])
    with pytest.raises(rollback.Failure, match=r"older than 0\.7\.0"):
        rollback.run({"units": []}, True)
