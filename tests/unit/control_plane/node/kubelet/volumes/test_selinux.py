"""Which SELinux label a volume's files get, and which component applies it."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from control_plane.node.kubelet.volumes import mounts, selinux
from control_plane.node.kubelet.volumes.manager import MountedVolume
from control_plane.node.kubelet.volumes.payload import VolumeError
from tests.support import builders
from tests.unit.control_plane.node.kubelet.selinux_root import FILES, LABEL, LEVEL, fake_selinux_root


def test_selinux_is_detected_only_when_policy_is_loaded(tmp_path: Path) -> None:
    assert selinux.container_file_context(str(tmp_path)) is None
    assert selinux.container_file_context(str(fake_selinux_root(tmp_path, process="kernel"))) is None
    assert selinux.container_file_context(str(fake_selinux_root(tmp_path))) == FILES
    contexts_file = tmp_path / "usr/share/containers/selinux/contexts"
    contexts_file.parent.mkdir(parents=True)
    contexts_file.write_text('file = "u:r:t:s0"')
    assert selinux.container_file_context(str(tmp_path)) == "u:r:t:s0"
    contexts_file.unlink()
    (tmp_path / "etc/selinux/config").unlink()
    assert selinux.container_file_context(str(tmp_path)) == ""


@pytest.mark.parametrize(
    ("context", "options", "label"),
    [
        pytest.param(FILES, LEVEL, LABEL, id="level"),
        pytest.param(
            FILES,
            {"user": "u", "role": "r", "type": "t", **LEVEL},
            "u:object_r:container_file_t:s0:c1,c2",
            id="role-and-type-are-the-process's",
        ),
        pytest.param(FILES, {"type": "spc_t"}, "", id="the-runtime-chooses-the-level"),
        pytest.param("", LEVEL, "", id="policy-without-containers"),
    ],
)
def test_selinux_file_label_is_derived_from_process_options(
    context: str, options: dict[str, str], label: str
) -> None:
    assert selinux.file_label(context, options) == label


def pod(pod_context: dict[str, Any] | None = None, *containers: dict[str, Any]) -> dict[str, Any]:
    """Return a pod whose containers all mount the volume ``v``."""
    container_specs = [
        {"name": str(number), "volumeMounts": [{"name": "v"}], "securityContext": {"seLinuxOptions": options}}
        for number, options in enumerate(containers or (None,))
    ]
    return builders.pod(uid="u", securityContext=pod_context or {}, containers=container_specs)


@pytest.mark.parametrize(
    ("given", "labels"),
    [
        pytest.param(pod(), (), id="nothing-asked"),
        pytest.param(pod({"seLinuxOptions": LEVEL}), (LABEL,), id="the-pod's"),
        pytest.param(pod({"seLinuxOptions": {"level": "s0:c9"}}, LEVEL, LEVEL), (LABEL,), id="containers'"),
        pytest.param(pod({}, LEVEL, {"level": "s0:c3"}), (LABEL, f"{FILES}:c3"), id="different"),
        pytest.param(pod({}, {"type": "spc_t"}), (), id="no-level"),
        pytest.param(pod({"seLinuxOptions": LEVEL}, {}), (), id="empty-options-override-the-pod's"),
        pytest.param(
            pod({"seLinuxOptions": LEVEL, "seLinuxChangePolicy": "Recursive"}), (), id="the-runtime's-task"
        ),
    ],
)
def test_volume_selinux_labels_come_from_mounting_containers(
    given: dict[str, Any], labels: tuple[str, ...]
) -> None:
    assert selinux.container_labels(FILES, given, "v") == labels
    assert selinux.container_labels(FILES, given, "other") == ()


def resolve_mount_label(requested: tuple[str, ...], existing: str | None) -> str:
    return selinux.mount_label(requested, existing, volume="pv", plugin="p", modes=("ReadWriteOnce",))


def test_shared_volume_rejects_conflicting_selinux_labels() -> None:
    assert (
        resolve_mount_label((), None) == ""
        and resolve_mount_label(("a",), None) == resolve_mount_label(("a",), "a") == "a"
    )
    with pytest.raises(VolumeError, match=r'^conflicting SELinux labels of volume pv: "a" and "b"$'):
        resolve_mount_label(("b",), "a")
    with pytest.raises(VolumeError, match=r'"a" and ""$'):
        resolve_mount_label((), "a")
    with pytest.raises(VolumeError, match=r"^multiple SELinux labels found: a,b$"):
        resolve_mount_label(("a", "b"), None)


CSI: Any = SimpleNamespace()


@pytest.mark.parametrize(
    ("kind", "mounted", "found"),
    [
        pytest.param("emptyDir", MountedVolume(path="/p"), True, id="emptyDir"),
        pytest.param("secret", MountedVolume(path="/p", read_only=True), True, id="secret"),
        pytest.param("hostPath", MountedVolume(path="/p"), False, id="hostPath"),
        pytest.param("nfs", MountedVolume(path="/p"), False, id="nfs"),
        pytest.param("iscsi", MountedVolume(path="/p"), True, id="iscsi"),
        pytest.param(
            "persistentVolumeClaim",
            MountedVolume(path="/p", plugin="kubernetes.io/local-volume"),
            True,
            id="local",
        ),
        pytest.param("persistentVolumeClaim", MountedVolume(path="/p", csi=CSI), True, id="csi"),
        pytest.param(
            "persistentVolumeClaim", MountedVolume(path="/p", csi=CSI, device=True), False, id="device"
        ),
        pytest.param("csi", MountedVolume(path="/p", csi=CSI, read_only=True), False, id="read-only"),
        pytest.param("image", MountedVolume(path="", read_only=True), False, id="image"),
    ],
)
def test_runtime_relabels_only_volumes_without_selinux_label(
    kind: str, mounted: MountedVolume, found: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mounts, "options_at", lambda _: {"rw", "seclabel"})
    assert selinux.is_labelled_by_runtime(kind, mounted) is found


def test_mount_with_context_option_or_without_seclabel_is_not_relabeled(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(mounts, "options_at", lambda _: {"rw"})
    assert not selinux.is_labelled_by_runtime("csi", MountedVolume(path="/p", csi=CSI))


def test_mount_options_are_looked_up_by_path() -> None:
    assert "rw" in mounts.options_at("/proc")
    assert mounts.options_at("/none") == frozenset()
