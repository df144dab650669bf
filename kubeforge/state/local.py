"""The cluster's state folder: `.kubeforge/<cluster>/` beside the inventory.

It holds what cannot be found out again (CA keys, the provider's SSH key) and what speeds a second run up
(bundle, generated inventory, logs). Folders are 0700 and files 0600; files are replaced atomically, so that a
run that is killed at any moment leaves each file either old or new. One run at a time holds `lock`.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

from control_plane.lib.files import atomic_write
from kubeforge import errors

ADOPTED = "adopted"
PRIVATE_DIR = 0o700
PRIVATE_FILE = 0o600
BOOTSTRAP_KUBECONFIG = "bootstrap-kubelet.conf"
"""Among a machine's files while its kubelet has to join."""


def write_atomic(path: Path, data: bytes | str, mode: int = PRIVATE_FILE) -> bool:
    """Replace `path` with `data` unless it already holds it; return whether anything changed."""
    content = data.encode() if isinstance(data, str) else data
    with contextlib.suppress(FileNotFoundError):
        if path.read_bytes() == content and path.stat().st_mode & 0o777 == mode:
            return False
    make_dir(path.parent)
    atomic_write.write(path, content, mode=mode)
    return True


def make_dir(path: Path) -> Path:
    """Make `path` and its missing parents, each 0700."""
    missing = []
    current = path
    while not current.exists():
        missing.append(current)
        current = current.parent
    for folder in reversed(missing):
        folder.mkdir(mode=PRIVATE_DIR, exist_ok=True)
    return path


class Busy(errors.StateError):
    """Another run on this computer holds the folder."""


class ClusterState:
    """The paths inside one cluster's state folder, and its lock."""

    def __init__(self, root: Path) -> None:
        self.root = root

    @classmethod
    def beside(cls, inventory: Path, cluster_name: str) -> ClusterState:
        return cls(inventory.resolve().parent / ".kubeforge" / cluster_name)

    @property
    def identity(self) -> Path:
        """Which cluster this is."""
        return self.root / "cluster.json"

    @property
    def revision(self) -> Path:
        """Which of the cluster's revisions this copy was last; see `kubeforge.state.remote.revisions`."""
        return self.root / "revision.json"

    @property
    def replaced(self) -> Path:
        """What `kubeforge state pull --force` or `push --force` has put something else in the place of."""
        return self.root / "replaced.tar.gz"

    @property
    def members(self) -> Path:
        """The machines that are in the cluster; see `kubeforge.operations.membership.members`."""
        return self.root / "members.json"

    @property
    def adoption(self) -> Path:
        """Exists from `kubeforge adopt` until its `--finish` or `--undo`."""
        return self.root / "adoption.json"

    def adopted_files(self) -> list[str]:
        """Return the API server's configuration files from an adoption, relative to `pki`."""
        return sorted(
            str(one.relative_to(self.pki)) for one in (self.pki / ADOPTED).rglob("*") if one.is_file()
        )

    def refuse_open_adoption(self) -> None:
        """Stop a command that would change what `kubeforge adopt --undo` relies on."""
        if self.adoption.exists():
            raise errors.StateError(
                "the adoption of this cluster is not finished",
                hint="run kubeforge adopt --finish to keep KubeForge, or kubeforge adopt --undo to go back",
            )

    @property
    def pools(self) -> Path:
        """How large pools were made; see `kubeforge.inventory.pool_sizes`."""
        return self.root / "pools.json"

    @property
    def watched(self) -> Path:
        """Which inventory `kubeforge watch` has brought last."""
        return self.root / "watched"

    @property
    def pki(self) -> Path:
        return self.root / "pki"

    @property
    def bootstrap_token(self) -> Path:
        """What kubelets join with, while a run brings some in."""
        return self.pki / "bootstrap-token"

    @property
    def encryption(self) -> Path:
        """How the API servers encrypt at rest; it is there once that was asked for."""
        return self.pki / "encryption.yaml"

    @property
    def verify_kubelets(self) -> Path:
        """It is there from when on API servers verify kubelets; see `kubeforge.stages.preflight.kubelets`."""
        return self.root / "verify-kubelets"

    @property
    def machines(self) -> Path:
        """One tree a machine that mirrors its /etc/kubernetes."""
        return self.root / "files"

    @property
    def bundle(self) -> Path:
        return self.root / "bundle"

    @property
    def scheduler_plugins(self) -> Path:
        """An archive of Python packages, where the settings list some."""
        return self.root / "scheduler-plugins.zip"

    @property
    def ansible(self) -> Path:
        return self.root / "ansible"

    @property
    def logs(self) -> Path:
        return self.root / "logs"

    @property
    def backups(self) -> Path:
        """The datastore's data as it was before an upgrade."""
        return self.root / "backups"

    @property
    def kubeconfig(self) -> Path:
        return self.root / "admin.conf"

    @property
    def super_kubeconfig(self) -> Path:
        """The kubeconfig of group system:masters that KubeForge itself uses."""
        return self.root / "super-admin.conf"

    @property
    def is_new(self) -> bool:
        """Whether no run has made keys for a cluster yet; an authority may be there already, an operator's
        own."""
        return not self.super_kubeconfig.exists()

    @property
    def unborn(self) -> Path:
        """It is there until the API has answered for the first time: nothing in a cloud is its own yet."""
        return self.root / "unborn"

    @property
    def known_hosts(self) -> Path:
        return self.root / "known_hosts"

    def exists(self) -> bool:
        return self.root.is_dir()

    def prepare(self) -> None:
        """Make the folder; its parent gets a .gitignore, because keys must never reach a repository."""
        try:
            make_dir(self.root)
            ignore = self.root.parent / ".gitignore"
            if not ignore.exists():
                write_atomic(ignore, "*\n", mode=0o644)
        except OSError as error:
            raise errors.StateError(
                f"cannot write the state directory {self.root}: {error.strerror}",
                hint=(
                    "the state is stored next to the inventory; move the inventory to a writable directory"
                ),
            ) from error

    @contextlib.contextmanager
    def lock(self) -> Iterator[None]:
        """Hold the folder for one run; the kernel releases it when the process ends, however it ends.

        Raises: Busy when another run holds it.
        """
        self.prepare()
        handle = os.open(self.root / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, PRIVATE_FILE)
        try:
            try:
                fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError as error:
                holder = os.read(handle, 32).decode(errors="replace").strip() or "unknown"
                raise Busy(
                    f"another kubeforge run (process {holder}) is using this cluster",
                    hint="wait for it to finish, or stop it",
                ) from error
            os.ftruncate(handle, 0)
            os.pwrite(handle, f"{os.getpid()}\n".encode(), 0)
            yield
        finally:
            os.close(handle)

    def remove(self) -> None:
        """Delete the folder, and `.kubeforge` itself when this was the last cluster in it."""
        shutil.rmtree(self.root, ignore_errors=False)
        parent = self.root.parent
        if [entry.name for entry in parent.iterdir()] in ([], [".gitignore"]):
            shutil.rmtree(parent)


def remove_tree(path: Path) -> None:
    """Delete a folder with all it holds; one that is not there is fine."""
    with contextlib.suppress(FileNotFoundError):
        shutil.rmtree(path)
