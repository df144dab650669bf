"""The programs' decisions, based on a machine's actual and desired state."""

import base64
import getpass
import grp
import os
import time
import types
from pathlib import Path
from typing import Any

import pytest
from ansible_collections.kubeforge.machine.plugins.remote import (
    command,
    etcd_member,
    facts,
    files,
    managed_files,
    mount_links,
    releases,
    reset,
    systemd,
    unit,
)

RUNNING = {"ActiveState": "active", "UnitFileState": "enabled", "LoadState": "loaded"}
OFF = {"ActiveState": "inactive", "UnitFileState": "disabled", "LoadState": "loaded"}
NEW = {"ActiveState": "inactive", "UnitFileState": "", "LoadState": "not-found"}
WAITING = {"ActiveState": "activating", "UnitFileState": "enabled", "LoadState": "loaded"}


@pytest.mark.parametrize(
    ("state", "found", "renew", "actions"),
    [
        pytest.param("started", NEW, "", ["enable", "start"], id="fresh"),
        pytest.param("started", OFF, "restart", ["enable", "start"], id="off-and-stale-just-starts"),
        pytest.param("started", RUNNING, "", [], id="nothing-to-do"),
        pytest.param("started", RUNNING, "restart", ["restart"], id="stale"),
        pytest.param("started", RUNNING, "reload", ["reload"], id="stale-reloads"),
        pytest.param("started", WAITING, "", [], id="still-starting-is-left-alone"),
        pytest.param(
            "started", {**RUNNING, "UnitFileState": "indirect"}, "", ["enable"], id="alias-is-not-enabled"
        ),
        pytest.param(
            "started", {**RUNNING, "UnitFileState": "static"}, "", [], id="static-needs-no-enabling"
        ),
        pytest.param("stopped", RUNNING, "", ["stop", "disable"], id="stop"),
        pytest.param("stopped", OFF, "", [], id="stopped-already"),
    ],
)
def test_unit_plan_yields_required_systemctl_actions(
    state: str, found: dict[str, str], renew: str, actions: list[str]
) -> None:
    assert unit.plan_unit_actions(state, found, renew) == actions


def restart_action_for(properties: dict[str, str], **params: Any) -> str:
    defaults: dict[str, Any] = {"reload": False, "changed": False, "reads": []}
    return str(unit.needed_restart_or_reload(defaults | params, RUNNING | properties))


def start_timestamp(path: Path, seconds: float) -> str:
    """Return systemd's time stamp for a start that long after the file's last change."""
    age = time.time() - path.stat().st_mtime
    return str(int((time.monotonic() - age + seconds) * 1e6))


def test_unit_is_stale_when_its_config_is_newer_than_its_start(tmp_path: Path) -> None:
    config = tmp_path / "config"
    config.write_text("")
    os.utime(config, (config.stat().st_mtime - 100,) * 2)
    before = {"InactiveExitTimestampMonotonic": start_timestamp(config, -5)}
    after = {"InactiveExitTimestampMonotonic": start_timestamp(config, 5)}
    assert restart_action_for(before, reads=[str(config)]) == "restart"
    assert restart_action_for(after, reads=[str(config)]) == ""
    assert restart_action_for(after | {"FragmentPath": str(config)}) == ""
    assert restart_action_for(before | {"FragmentPath": str(config)}, reload=True) == "restart"


def test_unit_reload_time_comes_from_last_state_change(tmp_path: Path) -> None:
    config = tmp_path / "config"
    config.write_text("")
    os.utime(config, (config.stat().st_mtime - 100,) * 2)
    properties = {
        "InactiveExitTimestampMonotonic": start_timestamp(config, -5),
        "StateChangeTimestampMonotonic": start_timestamp(config, 5),
    }
    assert restart_action_for(properties, reads=[str(config)], reload=True) == ""


def test_file_with_future_mtime_does_not_cause_endless_restarts(tmp_path: Path) -> None:
    config = tmp_path / "config"
    config.write_text("")
    os.utime(config, (2**33, 2**33))
    assert unit.latest_mtime([str(config)]) < 2**32


@pytest.mark.parametrize(
    ("found", "drop_ins", "outdated"),
    [
        pytest.param({}, [], False, id="new-or-unchanged"),
        pytest.param({"NeedDaemonReload": "yes"}, [], True, id="changed"),
        pytest.param({"LoadState": "not-found"}, [], True, id="unknown"),
        pytest.param({"DropInPaths": "/a /b"}, ["/a"], False, id="known-drop-in"),
        pytest.param({"DropInPaths": ""}, ["/a"], True, id="unknown-drop-in"),
    ],
)
def test_daemon_reload_runs_only_when_unit_files_are_outdated(
    found: dict[str, str], drop_ins: list[str], outdated: bool
) -> None:
    assert unit.needs_daemon_reload(OFF | found, drop_ins) is outdated


def test_systemd_unit_change_is_detected_from_its_files_not_daemon_reload_flag(tmp_path: Path) -> None:
    file = tmp_path / "etcd.service"
    file.write_text("")
    os.utime(file, (file.stat().st_mtime - 100,) * 2)
    properties = {"FragmentPath": str(file), "InactiveExitTimestampMonotonic": start_timestamp(file, 5)}
    assert not unit.files_differ(properties, [])
    assert unit.files_differ(properties, ["/new.conf"])
    assert unit.files_differ(properties | {"DropInPaths": str(tmp_path / "removed.conf")}, [])
    assert unit.files_differ(properties | {"InactiveExitTimestampMonotonic": start_timestamp(file, -5)}, [])


@pytest.mark.parametrize("is_loaded", [False, True])
@pytest.mark.parametrize(("file", "action"), [("kubeforge.conf", ""), ("custom.conf", "restart")])
def test_new_drop_in_for_stopping_does_not_restart_the_gateways_haproxy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, file: str, action: str, is_loaded: bool
) -> None:
    unit_file, drop_in = tmp_path / "gateway-haproxy.service", tmp_path / "gateway-haproxy.service.d" / file
    drop_in.parent.mkdir()
    drop_in.touch()
    unit_file.touch()
    os.utime(unit_file, (unit_file.stat().st_mtime - 100,) * 2)
    monkeypatch.setattr(unit, "drop_ins_on_disk", lambda _: [str(drop_in)])
    properties = {
        "FragmentPath": str(unit_file),
        "InactiveExitTimestampMonotonic": start_timestamp(unit_file, 5),
        **({"DropInPaths": str(drop_in)} if is_loaded else {"NeedDaemonReload": "yes"}),
    }
    assert restart_action_for(unit.with_per_unit_daemon_reload("gateway-haproxy", properties)) == action


def test_packaged_unit_shadowed_by_our_unit_file_is_detected(tmp_path: Path) -> None:
    unit_file = tmp_path / "etcd.service"
    packaged = {"FragmentPath": "/usr/lib/systemd/system/etcd.service"}
    assert not unit.overrides_packaged_unit(packaged, str(unit_file))
    unit_file.write_text("")
    assert unit.overrides_packaged_unit(packaged, str(unit_file))
    assert not unit.overrides_packaged_unit({"FragmentPath": str(unit_file)}, str(unit_file))
    assert not unit.overrides_packaged_unit({"FragmentPath": ""}, str(unit_file))  # systemd knows none yet


def test_never_started_unit_has_zero_start_time() -> None:
    assert systemd.unit_event_time({"InactiveExitTimestampMonotonic": "0"}, "InactiveExit") == 0.0


@pytest.fixture
def current_ownership() -> dict[str, str]:
    return {"owner": getpass.getuser(), "group": grp.getgrgid(os.getegid()).gr_name}


def file_entry(path: Path, content: bytes, ownership: dict[str, str], **overrides: Any) -> dict[str, Any]:
    encoded = base64.b64encode(content).decode()
    return {"dest": str(path), "content": encoded, "mode": "0640", "secret": False, **ownership, **overrides}


def write(*entries: dict[str, Any], check: bool = False) -> dict[str, Any]:
    return dict(files.run({"files": list(entries), "directories": [], "absent": [], "tidy": []}, check))


def test_file_is_written_once_with_its_mode(tmp_path: Path, current_ownership: dict[str, str]) -> None:
    path = tmp_path / "new" / "file"
    first, second = (
        write(file_entry(path, b"x", current_ownership)),
        write(file_entry(path, b"x", current_ownership)),
    )
    assert (first["written"], second["changed"]) == ([str(path)], False)
    assert (path.read_bytes(), path.stat().st_mode & 0o777) == (b"x", 0o640)


def test_wrong_file_mode_is_corrected_without_rewriting(
    tmp_path: Path, current_ownership: dict[str, str]
) -> None:
    path = tmp_path / "file"
    write(file_entry(path, b"x", current_ownership))
    path.chmod(0o644)
    result = write(file_entry(path, b"x", current_ownership))
    assert result["attributes"] == [f"{path}: mode 0644 -> 0640"]
    assert not result["written"]


def test_files_check_mode_reports_diff_and_changes_nothing(
    tmp_path: Path, current_ownership: dict[str, str]
) -> None:
    path = tmp_path / "file"
    path.write_text("old")
    result = write(file_entry(path, b"new", current_ownership), check=True)
    assert (result["written"], result["before"]) == ([str(path)], {str(path): "old"})
    assert path.read_text() == "old"


def test_secret_file_content_is_not_shown_in_diff(tmp_path: Path, current_ownership: dict[str, str]) -> None:
    path = tmp_path / "key"
    path.write_text("old")
    assert write(file_entry(path, b"new", current_ownership, secret=True))["before"] == {}


def test_check_mode_accepts_owner_that_does_not_exist_yet(
    tmp_path: Path, current_ownership: dict[str, str]
) -> None:
    result = write(file_entry(tmp_path / "file", b"x", current_ownership, owner="no-such-user"), check=True)
    assert result["changed"]


def test_files_module_replaces_symlink_with_regular_file(
    tmp_path: Path, current_ownership: dict[str, str]
) -> None:
    target, path = tmp_path / "target", tmp_path / "link"
    target.write_text("x")
    path.symlink_to(target)
    write(file_entry(path, b"x", current_ownership))
    assert not path.is_symlink()


def test_installed_python_versions_are_listed_newest_first(tmp_path: Path) -> None:
    for name in ("python3", "python3.9", "python3.11", "python3.11-config", "python3.12"):
        (tmp_path / name).touch()
    assert facts.python_minor_versions(str(tmp_path)) == [12, 11, 9]


def test_pods_get_upstream_name_servers_instead_of_loopback_resolver(tmp_path: Path) -> None:
    resolv_conf, resolved = tmp_path / "own", tmp_path / "resolved"
    resolv_conf.write_text("nameserver 127.0.0.53\noptions edns0\n")
    assert facts.pod_resolv_conf_path(str(resolv_conf), str(resolved)) == str(resolv_conf)
    resolved.write_text("nameserver 192.0.2.1\n")
    assert facts.pod_resolv_conf_path(str(resolv_conf), str(resolved)) == str(resolved)
    resolv_conf.write_bytes(b"# K\xf6ln\nnameserver\t127.0.0.53\n")
    assert facts.pod_resolv_conf_path(str(resolv_conf), str(resolved)) == str(resolved)
    resolv_conf.write_text("nameserver 192.0.2.1 # was 127.0.0.53\n")
    assert facts.pod_resolv_conf_path(str(resolv_conf), str(resolved)) == str(resolv_conf)


def test_pod_mounts_are_unmounted_deepest_first() -> None:
    lines = [
        "1 0 8:1 / / rw - ext4 /dev/sda rw",
        "2 1 8:1 /v /var/lib/kubelet rw - ext4 /dev/sda rw",
        "3 2 0:5 / /var/lib/kubelet/pods/a\\040b rw - tmpfs tmpfs rw",
        "4 3 0:5 / /var/lib/kubelet/pods/a\\040b/deep rw - tmpfs tmpfs rw",
        "5 1 0:4 net:[1] /run/netns/cni-1 rw - nsfs nsfs rw",
        "6 1 0:4 net:[2] /run/netns/other rw - nsfs nsfs rw",
    ]
    assert reset.mounts_under(["/var/lib/kubelet/", "/run/netns/cni-"], "\n".join(lines)) == [
        "/var/lib/kubelet/pods/a b/deep",
        "/var/lib/kubelet/pods/a b",
        "/run/netns/cni-1",
    ]


def run_etcd_member(tmp_path: Path, *, check: bool = False) -> dict[str, Any]:
    members = [{"name": "m1", "address": "127.0.0.1"}, {"name": "m2", "address": "127.0.0.2"}]
    params = {"name": "m1", "members": members, "data": str(tmp_path), "owner": getpass.getuser()}
    # Nothing listens on port 1.
    return dict(etcd_member.run(params | {"client_port": 1, "peer_port": 2380}, check))


def test_etcd_member_without_data_or_running_peers_starts_new_cluster(tmp_path: Path) -> None:
    assert run_etcd_member(tmp_path)["joined"] is False
    assert (tmp_path / "start.env").read_text().splitlines() == [
        "ETCD_INITIAL_CLUSTER=m1=https://127.0.0.1:2380,m2=https://127.0.0.2:2380",
        "ETCD_INITIAL_CLUSTER_STATE=new",
    ]


def test_etcd_member_with_data_is_left_alone_and_check_mode_writes_nothing(tmp_path: Path) -> None:
    assert run_etcd_member(tmp_path, check=True)["changed"] is True
    assert not list(tmp_path.iterdir())
    (tmp_path / "member" / "snap").mkdir(parents=True)
    assert run_etcd_member(tmp_path)["changed"] is True
    (tmp_path / "member" / "wal").mkdir()
    assert run_etcd_member(tmp_path)["changed"] is False


def test_preexisting_file_is_backed_up_once_and_restored(tmp_path: Path) -> None:
    path, root = tmp_path / "etc" / "haproxy.cfg", str(tmp_path / "kept")
    path.parent.mkdir()
    path.write_text("theirs")
    path.chmod(0o640)
    managed_files.back_up_original_file(str(path), b"theirs", root)
    path.write_text("# Written by KubeForge")
    managed_files.back_up_original_file(str(path), path.read_bytes(), root)
    path.unlink()
    assert managed_files.put_files_back(root) == [str(path)]
    assert (path.read_text(), path.stat().st_mode & 0o777) == ("theirs", 0o640)


@pytest.mark.parametrize("file", ["kubelet.service", "cluster-backup.timer", "kubeforge-volume-store.socket"])
def test_each_kind_of_unit_is_seen_as_enabled_and_belongs_to_its_release(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, file: str
) -> None:
    (links := tmp_path / "etc/systemd/system/any.target.wants").mkdir(parents=True)
    (links.parent / file).write_text("# Written by KubeForge; `kubeforge up` writes it again.\n")
    (links / file).symlink_to(links.parent / file)
    monkeypatch.setattr(systemd, "LINKS", str(links))
    properties = systemd.parse_unit_properties(file.removesuffix(".service"), "UnitFileState=disabled")
    assert properties["UnitFileState"] == "enabled"
    assert releases.release_file_paths(str(tmp_path)) == [f"/etc/systemd/system/{file}"]


def test_each_mount_above_a_services_directory_starts_the_service(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(command, "UNITS", str(tmp_path))
    for path, mounts in (
        ("/srv/volumes", {"srv", "srv-volumes"}),
        ("/my-disk/100%%", {r"my\x2ddisk", r"my\x2ddisk-100\x25"}),
    ):
        (tmp_path / "driver.service").write_text(f'[Unit]\nRequiresMountsFor="{path}"\n')
        assert not mount_links.are_current("driver")
        mount_links.update("driver")
        assert mount_links.are_current("driver")
        assert {link.name.removesuffix(".mount.wants") for link in tmp_path.glob("*.wants")} == mounts


@pytest.mark.parametrize("pause_after", range(1, 6))
def test_pause_between_reading_the_clocks_does_not_move_a_units_start(monkeypatch, pause_after):
    """With an earlier start, its files would look newer, and the unit would be restarted for nothing."""
    seconds = iter([100] * pause_after + [102] * 10)
    clocks = types.SimpleNamespace(time=lambda: 5000 + next(seconds), monotonic=lambda: next(seconds))
    monkeypatch.setattr(systemd, "time", clocks)
    assert systemd.unit_event_time({"InactiveExitTimestampMonotonic": "7000000"}, "InactiveExit") == 5007
