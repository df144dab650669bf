"""What configMap, secret, downwardAPI and projected volumes hold, and how it is published."""

import base64
import errno
import os
import stat
from pathlib import Path
from typing import Any

import pytest

from control_plane.node.kubelet.volumes import atomic_writer, host_path, mounts, payload, sub_path
from control_plane.node.kubelet.volumes.atomic_writer import File
from tests.unit.control_plane.node.kubelet.pod_facts import FACTS

POD: dict[str, Any] = {
    "metadata": {"name": "p", "namespace": "ns", "labels": {"b": "2", "a": 'quo"te'}},
    "spec": {"containers": [{"name": "c"}]},
}
OBJECTS: dict[tuple[str, str], dict[str, Any]] = {
    ("ConfigMap", "cm"): {"data": {"one": "1"}, "binaryData": {"two": base64.b64encode(b"\xff").decode()}},
    ("Secret", "sec"): {"data": {"pw": base64.b64encode(b"hidden").decode()}},
}


def lookup(kind: str, name: str) -> dict[str, Any] | None:
    return OBJECTS.get((kind, name))


def test_config_map_volume_projects_all_keys_or_selected_items() -> None:
    all_files = payload.config_map_payload({"name": "cm"}, lookup, "ns", 0o644)
    assert all_files == {"one": File(b"1", 0o644), "two": File(b"\xff", 0o644)}
    selected = payload.config_map_payload(
        {"name": "cm", "items": [{"key": "one", "path": "x/y", "mode": 0o400}]}, lookup, "ns", 0o644
    )
    assert selected == {"x/y": File(b"1", 0o400)}


@pytest.mark.parametrize(
    ("source", "message"),
    [
        ({"name": "no"}, 'configmap "no" not found'),
        (
            {"name": "cm", "items": [{"key": "k", "path": "p"}]},
            "configmap references non-existent config key: k",
        ),
    ],
)
def test_missing_config_map_or_key_is_error_unless_optional(source: dict[str, Any], message: str) -> None:
    with pytest.raises(payload.VolumeError) as caught:
        payload.config_map_payload(source, lookup, "ns", 0o644)
    assert str(caught.value) == message
    assert payload.config_map_payload({**source, "optional": True}, lookup, "ns", 0o644) == {}


def test_a_projected_volume_holds_all_its_sources() -> None:
    source = {
        "defaultMode": 0o440,
        "sources": [
            {"serviceAccountToken": {"path": "token"}},
            {"configMap": {"name": "cm", "items": [{"key": "one", "path": "ca.crt"}]}},
            {"downwardAPI": {"items": [{"path": "labels", "fieldRef": {"fieldPath": "metadata.labels"}}]}},
        ],
    }
    files = payload.projected_payload(source, POD, FACTS, lookup, {0: {"token": "jwt"}})
    assert files["token"] == File(b"jwt", 0o440, None)
    assert files["ca.crt"].content == b"1"
    assert files["labels"].content == b'a="quo\\"te"\nb="2"'


def test_private_projected_file_is_owned_by_common_run_as_user() -> None:
    pod_object = {"spec": {"containers": [{"name": "c", "securityContext": {"runAsUser": 1000}}]}}
    group = {"spec": {"containers": [{"name": "c"}], "securityContext": {"fsGroup": 5}}}
    assert payload.credential_mode_and_owner(pod_object, 0o644) == (0o600, 1000)
    assert payload.credential_mode_and_owner(group, 0o644) == (0o600, None)
    assert payload.credential_mode_and_owner(POD, 0o644) == (0o644, None)


def test_all_config_map_and_secret_references_of_pod_are_found() -> None:
    pod = {
        "spec": {
            "containers": [
                {
                    "name": "c",
                    "envFrom": [{"configMapRef": {"name": "a"}}],
                    "env": [{"name": "V", "valueFrom": {"secretKeyRef": {"name": "b", "key": "k"}}}],
                }
            ],
            "volumes": [
                {"name": "v", "secret": {"secretName": "c"}},
                {"name": "w", "projected": {"sources": [{"configMap": {"name": "d"}}]}},
            ],
            "imagePullSecrets": [{"name": "e"}],
        }
    }
    assert payload.referenced_objects(pod) == {
        ("ConfigMap", "a"),
        ("Secret", "b"),
        ("Secret", "c"),
        ("ConfigMap", "d"),
        ("Secret", "e"),
    }


def test_atomic_writer_swaps_all_files_and_removes_old_names(tmp_path: Path) -> None:
    target = str(tmp_path)
    assert atomic_writer.write(target, {"a": File(b"1", 0o644), "d/b": File(b"2", 0o600)})
    first = os.readlink(tmp_path / "..data")
    assert (tmp_path / "a").read_bytes() == b"1"
    assert stat.S_IMODE((tmp_path / "d" / "b").stat().st_mode) == 0o600
    assert not atomic_writer.write(target, {"a": File(b"1", 0o644), "d/b": File(b"2", 0o600)})
    assert os.readlink(tmp_path / "..data") == first
    assert atomic_writer.write(target, {"a": File(b"3", 0o644)})
    assert (tmp_path / "a").read_bytes() == b"3"
    assert sorted(name for name in os.listdir(tmp_path) if not name.startswith("..")) == ["a"]
    assert not (tmp_path / first).exists()


def test_atomic_writer_gives_symlink_the_owner_of_its_file(tmp_path: Path) -> None:
    """With fs.protected_symlinks, only its owner can follow a link in a sticky, world-writable volume."""
    user = 1234 if os.geteuid() == 0 else os.geteuid()
    payload = {"token": File(b"1", 0o600, user), "dir/token": File(b"1", 0o600, user), "ca": File(b"", 0o644)}
    atomic_writer.write(str(tmp_path), payload)
    assert [(tmp_path / name).lstat().st_uid for name in ("token", "dir", "ca")] == [user, user, os.geteuid()]


@pytest.mark.parametrize("path", ["", "/etc/passwd", "a/../../b", "..data/x"])
def test_atomic_writer_rejects_path_outside_volume(path: str, tmp_path: Path) -> None:
    with pytest.raises(atomic_writer.PathError):
        atomic_writer.write(str(tmp_path), {path: File(b"", 0o644)})


@pytest.mark.parametrize(
    ("mount", "path"),
    [
        ({}, ""),
        ({"subPath": "a/b"}, "a/b"),
        ({"subPathExpr": "$(NAME)/logs"}, "web/logs"),
        ({"subPathExpr": "$$(NAME)"}, "$(NAME)"),
        ({"subPathExpr": "$(PRICE)"}, "$(NAME)"),
    ],
)
def test_sub_path_and_sub_path_expr_resolve_inside_volume(mount: dict[str, Any], path: str) -> None:
    values = {"NAME": "web", "PRICE": "$(NAME)"}
    assert sub_path.expanded_sub_path(mount, values) == path


@pytest.mark.parametrize(
    ("mount", "message"),
    [
        ({"subPathExpr": "$(EMPTY)"}, "missing value for EMPTY"),
        ({"subPathExpr": "x/$(NONE)/$(EMPTY)"}, "missing value for EMPTY, NONE"),
        ({"subPathExpr": "$(UP)"}, "unable to provision SubPath `a/../b`: must not contain '..'"),
        ({"subPath": ".."}, "unable to provision SubPath `..`: must not contain '..'"),
        ({"subPathExpr": "$(ROOT)"}, "error SubPath `/etc` must not be an absolute path"),
    ],
)
def test_empty_absolute_or_escaping_sub_path_is_rejected(mount: dict[str, Any], message: str) -> None:
    values = {"EMPTY": "", "UP": "a/../b", "ROOT": "/etc"}
    with pytest.raises(payload.VolumeError) as caught:
        sub_path.expanded_sub_path(mount, values)
    assert str(caught.value) == message


def test_escaping_sub_path_symlink_is_rejected_without_leaking_host_path(tmp_path: Path) -> None:
    (tmp_path / "out").symlink_to("/")
    with pytest.raises(payload.VolumeError) as caught:
        sub_path.bind_mount(
            str(tmp_path), "out/etc", str(tmp_path / "target"), 'volumeMount "v" of container "c"'
        )
    assert str(caught.value) == 'failed to prepare subPath for volumeMount "v" of container "c"'


def test_host_path_is_checked_or_created_according_to_type(tmp_path: Path) -> None:
    host_path.ensure_path_type(str(tmp_path / "new"), "DirectoryOrCreate")
    host_path.ensure_path_type(str(tmp_path / "file"), "FileOrCreate")
    assert (tmp_path / "new").is_dir()
    with pytest.raises(payload.VolumeError, match="is not a directory, it's a File"):
        host_path.ensure_path_type(str(tmp_path / "file"), "Directory")
    with pytest.raises(payload.VolumeError, match="is not a socket file, "):
        host_path.ensure_path_type(str(tmp_path / "absent"), "Socket")
    with pytest.raises(payload.VolumeError, match=r"must not contain '\.\.'"):
        host_path.ensure_path_type(f"{tmp_path}/new/../file", "")


@pytest.mark.parametrize(
    ("known", "options"), [(True, ["size=9,noswap"]), (False, ["size=9,noswap", "size=9"])]
)
def test_memory_volume_uses_noswap_if_kernel_supports_it(
    known: bool, options: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    mount_options: list[str] = []

    def mount(source: str, target: str, kind: str, flags: int = 0, data: str = "") -> None:
        mount_options.append(data)
        if "noswap" in data and not known:
            raise OSError(errno.EINVAL, "Invalid argument")

    monkeypatch.setattr(mounts, "mount", mount)
    mounts.mount_tmpfs("/volume", 9)
    assert mount_options == options
