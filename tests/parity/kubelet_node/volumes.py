"""The files, owners and modes that containers find in volumes, and the reasons why a volume fails."""

import contextlib
import os
import re
import stat
from pathlib import Path
from typing import Any

from control_plane.api import resources
from tests.parity.kubelet.scenarios import NAMESPACE, NODE, container
from tests.parity.kubelet_node.session import Session

SECRET = {"metadata": {"name": "secret"}, "stringData": {"key": "value", "other": "two"}}
_CONFIG_MAP = {
    "metadata": {"name": "map"},
    "data": {"text": "one", ".dot": ""},
    "binaryData": {"raw": "AAE="},
}
_GROUP, _USER = {"securityContext": {"fsGroup": 1234}}, {"securityContext": {"runAsUser": 1000}}
_TOKEN = {"serviceAccountToken": {"path": "auth/token", "audience": "test"}}
_NESTED_ITEMS = [{"key": "key", "path": "a/b/key", "mode": 0o400}, {"key": "other", "path": "./other"}]
_FIELDS = [
    {"path": "labels", "fieldRef": {"fieldPath": "metadata.labels"}},
    {"path": "label", "fieldRef": {"fieldPath": "metadata.labels['a']"}},
    {"path": "memory", "resourceFieldRef": {"containerName": "target", "resource": "limits.memory"}},
    {
        "path": "cpu",
        "resourceFieldRef": {"containerName": "target", "resource": "limits.cpu", "divisor": "1m"},
    },
]
_TIMESTAMP = re.compile(r"\.\.\d{4}[\w.]+")


def mounting(*sources: dict[str, Any], **mount: Any) -> dict[str, Any]:
    """Returns a pod spec with the volumes ``v0``, ``v1`` and so on."""
    names = [f"v{number}" for number in range(len(sources))]
    return {
        "containers": [container(volumeMounts=[{"name": n, "mountPath": f"/{n}", **mount} for n in names])],
        "volumes": [{"name": name, **source} for name, source in zip(names, sources, strict=True)],
    }


def _projected(*sources: dict[str, Any]) -> dict[str, Any]:
    return mounting({"projected": {"sources": sources}})


def _host_path(path: str, kind: str) -> dict[str, Any]:
    return mounting({"hostPath": {"path": path, "type": kind}})


def _claim(name: str, **fields: Any) -> dict[str, Any]:
    return mounting({"persistentVolumeClaim": {"claimName": name, **fields}})


_WORKING = {
    "empty-dir": mounting({"emptyDir": {}}, {"emptyDir": {"medium": "Memory", "sizeLimit": "1Mi"}}),
    "config-map": mounting({"configMap": {"name": "map"}}),
    "secret": mounting({"secret": {"secretName": "secret", "defaultMode": 0o600, "items": _NESTED_ITEMS}}),
    "optional": mounting(
        {"secret": {"secretName": "later", "optional": True}},
        {"configMap": {"name": "map", "optional": True, "items": [{"key": "later", "path": "later"}]}},
    ),
    "downward-api": mounting({"downwardAPI": {"items": _FIELDS}}, {"downwardAPI": {}}),
    "projected": _projected(_TOKEN, {"configMap": {"name": "map"}}, {"secret": {"name": "secret"}}),
    "empty-sources": _projected({}, {"downwardAPI": {}}, {"secret": {"name": "secret"}}),
    "sub-path": mounting({"emptyDir": {}}, {"configMap": {"name": "map"}}, subPath="text"),
}
_SINGLE = {
    "projected-user": _WORKING["projected"] | _USER,
    "host-directory": _host_path("/run/new/directory", "DirectoryOrCreate"),
    "host-file": _host_path("/run/new-file", "FileOrCreate"),
    "local": _claim("local") | _GROUP,
    "local-read-only": _claim("read-only", readOnly=True) | _GROUP,
}
_FAILING = {
    "missing-secret": mounting({"secret": {"secretName": "missing"}}),
    "missing-key": mounting({"configMap": {"name": "map", "items": [{"key": "missing", "path": "a"}]}}),
    "missing-sources": _projected({"secret": {"name": "missing"}}, {"configMap": {"name": "missing"}}),
    "unknown-medium": mounting({"emptyDir": {"medium": "Tape"}}),
    "no-huge-pages": mounting({"emptyDir": {"medium": "HugePages"}}),
    "local-other-node": _claim("other-node"),
    **{f"not-a-{kind.lower()}": _host_path("/run", kind) for kind in ("File", "Socket", "CharDevice")},
    "not-a-directory": _host_path("/run/hosts", "DirectoryOrCreate"),
    "no-parent": _host_path("/run/missing/file", "FileOrCreate"),
}


async def create_local_volume(
    session: Session, name: str, path: str, node: str = NODE, *, exists: bool = True
) -> None:
    """Creates a local PV that is bound to a PVC of the same name, and its directory with a private file."""
    if exists:
        _create_directory(path)
    shared, size = {"accessModes": ["ReadWriteOnce"]}, {"storage": "1Mi"}
    body = {
        "metadata": {"name": name},
        "spec": {**shared, "resources": {"requests": size}, "volumeName": name},
    }
    claim = await session.client.create(resources.PERSISTENT_VOLUME_CLAIMS, body, NAMESPACE)
    term = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}]}
    spec = {
        **shared,
        "capacity": size,
        "local": {"path": path},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
        "claimRef": {"namespace": NAMESPACE, "name": name, "uid": claim["metadata"]["uid"]},
    }
    await session.client.create(resources.PERSISTENT_VOLUMES, {"metadata": {"name": name}, "spec": spec})
    bound = {**claim, "status": {"phase": "Bound", "capacity": size}}
    await session.client.update_status(resources.PERSISTENT_VOLUME_CLAIMS, bound)


def _create_directory(path: str) -> None:
    Path(path).mkdir(0o700, exist_ok=True)
    Path(path, "private").touch(0o600)


def _list_files(session: Session, pod: str) -> dict[str, str]:
    """Describes each file that the pod's container finds in its volumes."""
    listing = {}
    for mount in session.records[pod].container_configs["target"].mounts:
        if not mount.container_path.startswith("/v"):
            continue
        root = Path(mount.host_path)
        listing[f"{mount.container_path} is read-only"] = str(mount.readonly)
        with contextlib.suppress(FileNotFoundError):  # The kubelet is replacing the files.
            # With fs.protected_symlinks, `rglob` stops silently at a link that another user owns.
            entries = (Path(base, name) for base, *names in os.walk(root) for name in names[0] + names[1])
            for path in (root, *entries):
                name = _TIMESTAMP.sub("..TIME", str(mount.container_path / path.relative_to(root)))
                listing[name] = _describe_file(path)
    return listing


def _describe_file(path: Path) -> str:
    status = path.lstat()
    text = f"{stat.filemode(status.st_mode)} {status.st_uid}:{status.st_gid}"
    if path.is_symlink():
        return f"{text} -> {_TIMESTAMP.sub('..TIME', os.readlink(path))}"
    return f"{text} {path.read_text()!r}" if path.is_file() and path.name != "token" else text


async def files(session: Session) -> None:
    await session.start_kubelet()
    await session.client.create(resources.SECRETS, SECRET, NAMESPACE)
    await session.client.create(resources.CONFIG_MAPS, _CONFIG_MAP, NAMESPACE)
    for name, node in (("local", NODE), ("read-only", NODE), ("other-node", "other")):
        await create_local_volume(session, name, f"/run/{name}", node)
    working = _WORKING | {f"{name}-group": spec | _GROUP for name, spec in _WORKING.items()} | _SINGLE
    for name, spec in (working | _FAILING).items():
        await session.create_pod(name, labels={"a": "b", "c": ""}, **spec)
    await session.until(lambda: all(session.messages(name, "FailedMount") for name in _FAILING))
    await session.record("failures", lambda: {name: _mount_failures(session, name) for name in _FAILING})
    await session.until_started(*working)
    await session.record("files", lambda: {name: _list_files(session, name) for name in working})

    changed = ("config-map", "optional-group", "downward-api", "projected", "sub-path")
    await session.client.create(resources.SECRETS, {**SECRET, "metadata": {"name": "later"}}, NAMESPACE)
    change = {"data": {"text": "two", ".dot": None, "later": "new"}}
    await session.client.patch(resources.CONFIG_MAPS, "map", change, NAMESPACE)
    await session.client.patch(
        resources.PODS, "downward-api", {"metadata": {"labels": {"a": "z"}}}, NAMESPACE
    )
    await session.record("changed files", lambda: {name: _list_files(session, name) for name in changed}, 9)


def _mount_failures(session: Session, pod: str) -> list[str]:
    """Leaves out the failures of a busy machine, on which a watch takes long to start."""
    return [text for text in session.messages(pod, "FailedMount") if "failed to sync" not in text]


async def volumes_in_use(session: Session) -> None:
    """A kubelet restart and a second pod leave the files of emptyDir and local volumes alone."""
    await session.start_kubelet()
    for name in ("first", "second"):
        await create_local_volume(session, name, "/run/shared")
    await session.run_pod("first", **_claim("first"), **_GROUP)
    await session.run_pod("scratch", **_WORKING["empty-dir"], **_GROUP)
    mounts = session.records["scratch"].container_configs["target"].mounts
    for directory in ("/run/shared", *(item.host_path for item in mounts if item.container_path[:2] == "/v")):
        _create_directory(directory)
        os.chmod(directory, 0o700)
        os.chmod(f"{directory}/private", 0o600)
    await session.start_kubelet()
    await session.run_pod("second", **_claim("second"), securityContext={"fsGroup": 77})
    await session.record("files", lambda: {name: _list_files(session, name) for name in ("first", "scratch")})
    await session.record("events", lambda: session.messages("second", "AlreadyMountedVolume"))
