"""Merges a cluster's admin kubeconfig into the user's own file."""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from control_plane.api import yaml_merges, yamltext
from control_plane.lib.files import atomic_write
from kubeforge import errors, paths, yaml_writer
from kubeforge.state import local as states

type Document = dict[str, Any]
_SECTIONS = ("clusters", "users", "contexts")


def default_target(environment: Mapping[str, str] = os.environ) -> Path:
    """Return the first file in KUBECONFIG that is not in a cluster's state, or else ~/.kube/config."""
    for name in filter(None, environment.get("KUBECONFIG", "").split(os.pathsep)):
        if ".kubeforge" not in Path(name).absolute().parts:
            return Path(name)
    return Path(paths.home(), ".kube/config")


def merge(own: Document, admin: Document, name: str) -> Document:
    """Return `own` with the cluster, user and context `name`, and with that context selected.

    Raises: errors.UsageError if the name belongs to another cluster.
    """
    cluster, user = admin["clusters"][0]["cluster"], f"kubernetes-admin@{name}"
    existing = {key: {entry["name"]: entry for entry in own.get(key) or ()} for key in _SECTIONS}
    old_context = existing["contexts"].get(name, {}).get("context") or {}
    old_cluster = existing["clusters"].get(name, {}).get("cluster") or cluster
    if not _is_same_cluster(old_cluster, cluster) or old_context.get("cluster", name) != name:
        raise errors.UsageError(
            f"your kubeconfig already uses the name {name} for another cluster",
            hint="choose another name with --context NAME, or delete that context and cluster with kubectl",
        )
    for other_name, entry in existing["contexts"].items() if user in existing["users"] else ():
        context = entry.get("context") or {}
        its_cluster = existing["clusters"].get(context.get("cluster"), {}).get("cluster") or {}
        is_ours = context.get("cluster") == name or _is_same_cluster(its_cluster, cluster)
        if context.get("user") == user and not is_ours:
            raise errors.UsageError(
                f"the context {other_name} in your kubeconfig already has a user {user} for another cluster",
                hint="choose another name with --context NAME",
            )
    # Settings that the user has added stay, such as a namespace or a proxy. Those of another CA must go.
    replaced = ("certificate-authority", "insecure-skip-tls-verify")
    kept = {key: value for key, value in old_cluster.items() if key not in replaced}
    existing["clusters"][name] = {"name": name, "cluster": kept | cluster}
    existing["users"][user] = {"name": user, "user": admin["users"][0]["user"]}
    existing["contexts"][name] = {"name": name, "context": old_context | {"cluster": name, "user": user}}
    sections = {key: list(entries.values()) for key, entries in existing.items()}
    return {"apiVersion": "v1", "kind": "Config", **own, **sections, "current-context": name}


def _is_same_cluster(old: Document, new: Document) -> bool:
    """A cluster keeps its CA when its address changes, and its address when it gets another CA."""
    return any(old.get(key) == new[key] for key in ("server", "certificate-authority-data"))


def merge_into_file(target: Path, state: states.ClusterState, name: str) -> None:
    """Merge the admin kubeconfig into `target`, under the same lock file as kubectl uses.

    Raises: errors.UsageError, errors.StateError, OSError.
    """
    if target.exists() and not target.is_file():
        raise errors.UsageError(
            f"{target} is not a regular file", hint="name another file in KUBECONFIG, or unset that variable"
        )
    for directory in reversed(target.parents):
        if not directory.exists():
            owner = _owner_to_keep(directory)
            states.make_dir(directory)
            if owner:
                os.chown(directory, *owner, follow_symlinks=False)
    lock = Path(f"{target}.lock")
    try:
        lock.touch(exist_ok=False)
    except FileExistsError as error:
        raise errors.StateError(
            f"another program is changing {target}", hint=f"try again; if there is none, delete {lock}"
        ) from error
    try:
        admin = yaml_merges.safe_load(state.kubeconfig.read_text())
        try:
            own = yamltext.load(target.read_bytes()) if target.exists() else None
            document = merge({} if own is None else own, admin, name)
        except (ValueError, AttributeError, KeyError, TypeError) as error:
            raise errors.StateError(
                f"{target} is not a valid kubeconfig", hint="repair it, or name another file in KUBECONFIG"
            ) from error
        content = yaml_writer.dump(document, width=4096).encode()
        file = target.resolve()
        atomic_write.write(file, content, mode=states.PRIVATE_FILE, owner=_owner_to_keep(file))
    finally:
        lock.unlink(missing_ok=True)


def _owner_to_keep(path: Path) -> tuple[int, int] | None:
    """For root, return the owner of `path`, or of its directory if it is new. sudo may keep a user's HOME."""
    if os.geteuid() != 0:
        return None
    status = (path if path.exists() else path.parent).stat()
    return (status.st_uid, status.st_gid) if status.st_uid else None
