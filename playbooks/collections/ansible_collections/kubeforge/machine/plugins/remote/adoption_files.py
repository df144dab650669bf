"""Saves the files that an adoption replaces, with their owners and modes, and restores them."""

from __future__ import annotations

import glob
import json
import os
import shutil

from ansible_collections.kubeforge.machine.plugins.remote import safe_remove

ROOT = "/var/lib/kubeforge-adoption"
_FILES = {
    "kube-apiserver": (
        *("pki/apiserver.*", "pki/apiserver-*-client.*", "pki/front-proxy-client.*", "pki/sa.*"),
        *("pki/ca.crt", "pki/front-proxy-ca.crt", "pki/etcd/ca.crt", "pki/encryption.yaml"),
        *("admin.conf", "audit-policy.yaml"),
    ),
    "kube-controller-manager": ("controller-manager.conf", "pki/ca.key"),
    "kube-scheduler": ("scheduler.conf", "kube-scheduler.yaml"),
    "etcd": ("pki/etcd/server.*", "pki/etcd/peer.*"),
    "etcdctl": ("pki/etcd/healthcheck-client.*", "/usr/local/bin/etcdctl", "/usr/local/bin/etcdutl"),
    "kubelet": ("kubelet.conf", "bootstrap-kubelet.conf", "/var/lib/kubelet/config.yaml"),
    "kube-proxy": ("kube-proxy.conf", "kube-proxy.yaml"),
}
"""What the roles write besides the unit. Relative patterns are below /etc/kubernetes."""
NAMES = tuple(_FILES)
_STILL_NEEDED = "/etc/kubernetes/pki/etcd/ca.crt"
"""etcd's client needs it until KubeForge is removed, and kubespray does not have it."""
_DIRECTORIES = (
    *("/etc/kubernetes", "/etc/kubernetes/pki", "/etc/kubernetes/pki/etcd", "/etc/kubernetes/manifests"),
    *("/var/lib/kubelet", "/var/lib/etcd"),
)


def static_pod_manifest_path(name: str) -> str:
    return f"/etc/kubernetes/manifests/{name}.yaml"


def _component_files(name: str, root_dir: str) -> list[str]:
    """Return a component's files below `root_dir`. The manifest is last, because it starts the pod."""
    unit_path = f"/etc/systemd/system/{name}.service"
    patterns = [
        os.path.join("/etc/kubernetes", entry)
        for entry in (*_FILES[name], unit_path, f"{unit_path}.d/*.conf")
    ]
    return [
        path.removeprefix(root_dir)
        for pattern in (*patterns, static_pod_manifest_path(name))
        for path in glob.glob(root_dir + pattern)
    ]


def _copy_file(source: str, target: str) -> None:
    """Copy a file or symlink durably. The kubelet ignores the hidden temporary file."""
    os.makedirs(os.path.dirname(target), exist_ok=True)
    partial_path, info = f"{os.path.dirname(target)}/.{os.path.basename(target)}.new", os.lstat(source)
    if os.path.lexists(partial_path):
        os.unlink(partial_path)
    if os.path.islink(source):
        os.symlink(os.readlink(source), partial_path)
    else:
        with (
            open(os.open(partial_path, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as file,
            open(source, "rb") as content,
        ):
            shutil.copyfileobj(content, file)
            file.flush()
            os.fchown(file.fileno(), info.st_uid, info.st_gid)
            os.fchmod(file.fileno(), info.st_mode & 0o7777)
            os.fsync(file.fileno())
    os.replace(partial_path, target)


def is_saved(top: str = "") -> bool:
    return os.path.isdir(top + ROOT)


def was_static_pod(name: str) -> bool:
    return os.path.lexists(ROOT + static_pod_manifest_path(name))


def save(top: str = "") -> None:
    """Save the files, unless an earlier run has."""
    if is_saved(top):
        return
    partial_path = f"{top}{ROOT}.partial"
    safe_remove.remove_tree(partial_path)
    os.makedirs(partial_path, mode=0o700)
    for name in NAMES:
        for path in _component_files(name, top):
            _copy_file(top + path, partial_path + path)
    stats = {path: os.stat(top + path) for path in _DIRECTORIES if os.path.isdir(top + path)}
    with open(f"{partial_path}/directories.json", "w") as file:
        json.dump(
            {path: [info.st_uid, info.st_gid, info.st_mode & 0o7777] for path, info in stats.items()}, file
        )
        file.flush()
        os.fsync(file.fileno())
    os.rename(partial_path, top + ROOT)


def saved_directory_attributes(top: str = "") -> dict[str, list[int]]:
    """Return the saved owner, group and mode of each directory."""
    with open(f"{top}{ROOT}/directories.json") as file:
        return dict(json.load(file))


def restore(name: str, top: str = "") -> None:
    """Restore a component's files, and remove those that it did not have."""
    saved_files = _component_files(name, top + ROOT)
    for path in set(_component_files(name, top)) - {*saved_files, _STILL_NEEDED}:
        os.unlink(top + path)
    for path in saved_files:
        _copy_file(top + ROOT + path, top + path)


def restore_shared_files(top: str = "") -> None:
    """Restore the files and directory modes that belong to no single component."""
    restore("etcdctl", top)
    if os.path.exists(top + _STILL_NEEDED) and not os.path.exists(top + ROOT + _STILL_NEEDED):
        os.unlink(top + _STILL_NEEDED)
    for path, (uid, gid, mode) in saved_directory_attributes(top).items():
        os.chown(top + path, uid, gid)
        os.chmod(top + path, mode)


def discard_saved_files(top: str = "") -> None:
    """Delete the copies. They are renamed first, so that a partial set never looks complete."""
    if is_saved(top):
        os.rename(top + ROOT, f"{top}{ROOT}.partial")
    safe_remove.remove_tree(f"{top}{ROOT}.partial")
