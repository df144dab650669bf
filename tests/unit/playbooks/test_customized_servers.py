"""The programs on machines cope with strict umasks, stale package lists, symlinks and noisy logins."""

import hashlib
import os
import socket
import subprocess
import sys

import pytest
from ansible_collections.kubeforge.machine.plugins.plugin_utils import downloads, protocol
from ansible_collections.kubeforge.machine.plugins.remote import files, kernel, packages, reset, runtime
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure


def test_remote_programs_tolerate_strict_umask_and_login_output(tmp_path, monkeypatch):
    (tmp_path / "failure.py").write_text((protocol.PROGRAMS / "failure.py").read_text())
    (tmp_path / "probe.py").write_text("import os\ndef run(params, check): return {'umask': os.umask(0)}")
    monkeypatch.setattr(protocol, "PROGRAMS", tmp_path)
    script = f'printf Hello; umask 077; {sys.executable} -I -c "{protocol.START}"'
    result = subprocess.run(
        ["sh", "-c", script], input=protocol.encode_request(("probe",), {}, check=False), capture_output=True
    )
    assert protocol.parse_result(result.stdout.decode()) == {"umask": 0o022}


def test_unreadable_service_directories_get_their_mode_fixed(tmp_path):
    params = {"root": str(tmp_path), "python": "3.15", "interpreter": "i", "packages": "p", "services": "s"}
    for name in ("p", "python-i"):
        (tmp_path / "packages" / name).mkdir(parents=True)
    (tmp_path / "services/s/lib/python3.15/site-packages").mkdir(parents=True)
    runtime.run(params, False)
    (tmp_path / "services").chmod(0o700)
    assert runtime.run(params, False)["changed"]
    assert (tmp_path / "services").stat().st_mode & 0o777 == 0o755
    assert not runtime.run(params, False)["changed"]


def test_service_files_are_synced_to_disk_before_symlink_switch(tmp_path, monkeypatch):
    (tmp_path / "s/lib/python3.15/site-packages").mkdir(parents=True)
    synced = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced.append(os.path.lexists(tmp_path / "venv")))
    runtime.activate_virtualenv(str(tmp_path), f"{tmp_path}/s", "/packages", "3.15", "/python/bin")
    assert synced.count(False) >= 4 and synced[-1]


@pytest.mark.parametrize(("failures", "calls"), [(0, ["install"]), (1, ["install", "update", "install"])])
def test_failed_package_install_is_retried_once_after_apt_update(monkeypatch, failures, calls):
    recorded = []

    def install(names):
        recorded.append("install")
        if recorded.count("install") <= failures:
            raise Failure("404 Not Found")

    monkeypatch.setattr(packages, "known", lambda name: True)
    monkeypatch.setattr(packages, "install", install)
    monkeypatch.setattr(packages, "update_lists", lambda *options: recorded.append("update"))
    assert packages.install_missing([["haproxy"]]) == ["haproxy"]
    assert recorded == calls
    failures = 99
    with pytest.raises(Failure, match="404"):
        packages.install_missing([["haproxy"]])


@pytest.mark.parametrize("container", [False, True])
def test_host_wide_sysctls_are_skipped_in_containers_and_changes_are_restored(
    tmp_path, monkeypatch, container
):
    for name in ("net.ipv4.ip_forward", "kernel.panic"):
        (tmp_path / name).write_text("0\n")
    exists = os.path.exists
    monkeypatch.setattr(
        os.path, "exists", lambda path: container if path.startswith("/run/") else exists(path)
    )
    monkeypatch.setattr(kernel, "sysctl_path", lambda name: str(tmp_path / name))
    monkeypatch.setattr(kernel, "ORIGINALS", str(tmp_path / "originals"))
    params = {"modules": [], "needs": [], "minimums": {}, "sysctls": {"net.ipv4.ip_forward": 1}}
    for value in (5, 10):
        kernel.run(params | {"own_kernel_sysctls": {"kernel.panic": value}}, False)
    assert (kernel.read_sysctl("net.ipv4.ip_forward"), kernel.read_sysctl("kernel.panic")) == (
        "1",
        "0" if container else "10",
    )
    kernel.restore_sysctls(keep_network=False)
    assert (kernel.read_sysctl("net.ipv4.ip_forward"), kernel.read_sysctl("kernel.panic")) == ("0", "0")


def test_reset_removes_only_kubeforge_files_behind_symlink(tmp_path):
    data, link = tmp_path / "data", tmp_path / "kubelet"
    for path in ("pki/kubelet.key", "pods/uid/file", "photos/cat"):
        (data / path).parent.mkdir(parents=True)
        (data / path).touch()
    (data / "pods/uid/escape").symlink_to(data / "photos")
    link.symlink_to(data)
    params = {"paths": [str(link)], "written": [], "services": {}, "linked": {str(link): ["pki", "pods"]}}
    reset.remove_paths(reset._paths_to_remove(params, reset.Ownership()))
    assert sorted(str(path.relative_to(data)) for path in data.rglob("*")) == ["photos", "photos/cat"]
    assert link.is_symlink()
    mountinfo = f"1 2 0:1 / {data}/pods/uid/volume rw\n" * 2
    assert (
        reset.mounts_under([reset.resolve_path_prefix(f"{link}/")], mountinfo)
        == [f"{data}/pods/uid/volume"] * 2
    )


@pytest.mark.parametrize(("before", "after"), [(b"", b""), (b"Hello from the login\n", b"Bye\n")])
def test_download_is_extracted_from_surrounding_login_output(tmp_path, before, after):
    content = hashlib.shake_128(b"seed").digest(3_000_000)
    fingerprint = (content[:64], len(content), hashlib.sha256(content).hexdigest())
    file = tmp_path / "download"
    file.write_bytes(before + content + after)
    assert downloads.trim_to_checksummed_content(file, *fingerprint)
    assert file.read_bytes() == content
    file.write_bytes(before + content[:-1])
    assert not downloads.trim_to_checksummed_content(file, *fingerprint)


def test_managing_directory_behind_symlink_is_idempotent(tmp_path):
    (tmp_path / "disk").mkdir()
    (tmp_path / "kubelet").symlink_to("disk")
    entry = {"path": str(tmp_path / "kubelet"), "mode": "0750", "owner": tmp_path.owner()}
    params = {"directories": [entry | {"group": tmp_path.group()}], "files": [], "absent": [], "tidy": []}
    assert [files.run(params, False)["changed"] for _ in range(2)] == [True, False]
    assert (tmp_path / "disk").stat().st_mode & 0o777 == 0o750


def test_unknown_package_is_blamed_on_the_mirror_that_cannot_be_reached(tmp_path, monkeypatch):
    (tmp_path / "lists/partial").mkdir(parents=True)
    (tmp_path / "status").touch()
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        (tmp_path / "sources.list").write_text(f"deb http://127.0.0.1:{closed.getsockname()[1]} stable main")
        settings = {
            **dict.fromkeys(("Dir::Etc", "Dir::State", "Dir::Cache", "Dir::Log"), tmp_path),
            "Dir::State::status": tmp_path / "status",
            "Acquire::http::Proxy": "DIRECT",
            "Acquire::Retries::Delay": "false",
            "Debug::NoLocking": "true",
        }
        (tmp_path / "config").write_text("".join(f'{key} "{value}";\n' for key, value in settings.items()))
        monkeypatch.setenv("APT_CONFIG", str(tmp_path / "config"))
        monkeypatch.setattr(packages, "LISTS_LOCK", str(tmp_path / "lists/lock"))
        monkeypatch.setattr(packages, "install", lambda names: packages.run_apt_get("install", *names))
        with pytest.raises(Failure, match=r"Unable to locate.*Failed to fetch http://127\.0\.0\.1"):
            packages.install_missing([["restic"]])
