"""The cluster's state directory: `.kubeforge/<cluster>/` next to the inventory.

It holds irreplaceable data (CA keys, the provider's SSH key), and the bundle, generated inventory and logs.
Directories are 0700 and files 0600. Files are replaced atomically, so a killed run leaves each either old or
new. `lock` allows one run at a time.
"""

import contextlib
import fcntl
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

from control_plane.lib.files import atomic_write
from kubeforge import errors

ADOPTED_DIRECTORY = "adopted"
PRIVATE_DIR = 0o700
PRIVATE_FILE = 0o600
BOOTSTRAP_KUBECONFIG = "bootstrap-kubelet.conf"
"""A machine has this file until its kubelet has joined."""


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
    """Create `path` and its missing parents with mode 0700."""
    missing_dirs = []
    current_dir = path
    while not current_dir.exists():
        missing_dirs.append(current_dir)
        current_dir = current_dir.parent
    for directory in reversed(missing_dirs):
        directory.mkdir(mode=PRIVATE_DIR, exist_ok=True)
    return path


class StateLockedError(errors.StateError):
    """Another run on this host holds the state directory's lock."""


class ClusterState:
    """The paths in one cluster's state directory, and its lock.

    While a `command` holds the cluster lock, `publish` copies the shared files to the control plane.
    """

    def __init__(self, root: Path) -> None:
        self.root = root
        self.command = ""
        self.publish: Callable[[], object] = lambda: None

    @classmethod
    def for_inventory(cls, inventory: Path, cluster_name: str) -> ClusterState:
        """Raises: errors.StateError."""
        directory = inventory.resolve().parent
        try:
            str(directory).encode()
        except UnicodeEncodeError:
            raise errors.StateError(
                f"the inventory's directory {bytes(directory).decode(errors='backslashreplace')} "
                "has a name that is not UTF-8, which Ansible cannot use",
                hint="rename the directory",
            ) from None
        return cls(directory / ".kubeforge" / cluster_name)

    @property
    def identity_file(self) -> Path:
        """The cluster's ID and name."""
        return self.root / "cluster.json"

    @property
    def revision_file(self) -> Path:
        """The remote revision last synced; see `kubeforge.remote_state.revisions`."""
        return self.root / "revision.json"

    @property
    def replaced_state_backup(self) -> Path:
        """A copy of the state that `kubeforge state pull --force` or `push --force` overwrote."""
        return self.root / "replaced.tar.gz"

    @property
    def members_file(self) -> Path:
        """The machines that are in the cluster; see `kubeforge.inventory.members`."""
        return self.root / "members.json"

    @property
    def adoption_file(self) -> Path:
        """Exists from `kubeforge adopt` until its `--finish` or `--undo`."""
        return self.root / "adoption.json"

    def adopted_files(self) -> list[str]:
        """Return the API server's configuration files from an adoption, relative to `pki_dir`."""
        return sorted(
            str(path.relative_to(self.pki_dir))
            for path in (self.pki_dir / ADOPTED_DIRECTORY).rglob("*")
            if path.is_file()
        )

    def require_no_open_adoption(self) -> None:
        """Stop a command that would change what `kubeforge adopt --undo` relies on."""
        if self.adoption_file.exists():
            raise errors.StateError(
                "the adoption of this cluster is not finished",
                hint="run kubeforge adopt --finish to keep KubeForge, or kubeforge adopt --undo to go back",
            )

    @property
    def migration_file(self) -> Path:
        """Exists while an address, a CIDR or the CNI plugin changes; see `kubeforge.migrations`."""
        return self.root / "migration.json"

    @property
    def pool_sizes_file(self) -> Path:
        """The autoscaled pool sizes; see `kubeforge.inventory.pool_sizes`."""
        return self.root / "pools.json"

    @property
    def stale_nodes_file(self) -> Path:
        """The Nodes of former machines that could not be deleted, because the API was unavailable."""
        return self.root / "stale-nodes.json"

    @property
    def applied_inventory_hash_file(self) -> Path:
        """The hash of the inventory that `kubeforge watch` last applied."""
        return self.root / "watched"

    @property
    def joining_machines_file(self) -> Path:
        """The machines that `watch` has added since its last successful run."""
        return self.root / "joining-machines"

    @property
    def pki_dir(self) -> Path:
        return self.root / "pki"

    @property
    def bootstrap_token_file(self) -> Path:
        """The kubelets' bootstrap token, which exists while nodes are joining."""
        return self.pki_dir / "bootstrap-token"

    @property
    def encryption_config_file(self) -> Path:
        """The API servers' encryption configuration, if encryption at rest was ever enabled."""
        return self.pki_dir / "encryption.yaml"

    @property
    def encrypted_secrets_marker(self) -> Path:
        """Exists while no Secret is left from a time without encryption."""
        return self.journal_dir / "secrets-are-encrypted"

    @property
    def verify_kubelets_marker(self) -> Path:
        """Exists once API servers verify kubelets; see `kubeforge.preflight.kubelet_certificates`."""
        return self.root / "verify-kubelets"

    @property
    def machines_dir(self) -> Path:
        """A directory for each machine that mirrors its /etc/kubernetes."""
        return self.root / "files"

    @property
    def journal_dir(self) -> Path:
        """The records of `kubeforge.state.journal` and `kubeforge.inventory.applied`."""
        return self.machines_dir / "_journal"

    @property
    def old_rollout_file(self) -> Path:
        """Describes a rollout that release 0.6 or an earlier one has not finished on this admin host."""
        return self.root / "unfinished-rollout"

    @property
    def bundle_dir(self) -> Path:
        return self.root / "bundle"

    @property
    def pushed_images_file(self) -> Path:
        """Exists while images are kept for new nodes; see `kubeforge.images.pushed`."""
        return self.root / "pushed-images.json"

    @property
    def pushed_images_dir(self) -> Path:
        return self.root / "pushed-images"

    @property
    def scheduler_plugins_archive(self) -> Path:
        """The archive of scheduler plugins, if any are configured."""
        return self.root / "scheduler-plugins.zip"

    @property
    def ansible_dir(self) -> Path:
        return self.root / "ansible"

    @property
    def logs_dir(self) -> Path:
        return self.root / "logs"

    @property
    def backups_dir(self) -> Path:
        """The backups from before an upgrade or an adoption."""
        return self.root / "backups"

    @property
    def kubeconfig(self) -> Path:
        return self.root / "admin.conf"

    @property
    def kubectl(self) -> Path:
        """The kubectl that matches the cluster, if `up` has downloaded it."""
        return self.root / "bin/kubectl"

    @property
    def super_admin_kubeconfig(self) -> Path:
        """The kubeconfig of group system:masters that KubeForge itself uses."""
        return self.root / "super-admin.conf"

    @property
    def is_new_cluster(self) -> bool:
        """Whether no run has issued the cluster's credentials yet. A custom CA may already exist."""
        return not self.super_admin_kubeconfig.exists()

    @property
    def uninitialized_marker(self) -> Path:
        """Exists until the built-in objects are first stored. Until then, there is no data to lose."""
        return self.root / "unborn"

    @property
    def known_hosts(self) -> Path:
        return self.root / "known_hosts"

    def exists(self) -> bool:
        return self.root.is_dir()

    def create_directory(self) -> None:
        """Create the directory, with a .gitignore in its parent so that keys are never committed."""
        try:
            make_dir(self.root)
            gitignore = self.root.parent / ".gitignore"
            if not gitignore.exists():
                write_atomic(gitignore, "*\n", mode=0o644)
        except OSError as error:
            raise errors.StateError(
                f"cannot write the state directory {self.root}: {error.strerror}",
                hint=(
                    "the state is stored next to the inventory; move the inventory to a writable directory"
                ),
            ) from error

    @contextlib.contextmanager
    def lock(self) -> Iterator[None]:
        """Lock the directory for one run. The kernel releases the lock however the process exits.

        Raises: Busy when another run holds it.
        """
        self.create_directory()
        handle = os.open(self.root / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, PRIVATE_FILE)
        try:
            try:
                fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError as error:
                holder_pid = os.read(handle, 32).decode(errors="replace").strip() or "unknown"
                raise StateLockedError(
                    f"another kubeforge run (process {holder_pid}) is using this cluster",
                    hint="wait for it to finish, or stop it",
                ) from error
            os.ftruncate(handle, 0)
            os.pwrite(handle, f"{os.getpid()}\n".encode(), 0)
            self._remove_partial_keys()
            yield
        finally:
            os.close(handle)

    def _remove_partial_keys(self) -> None:
        """Delete the temporary files of a killed run, whose keys would outlast a rotation."""
        for path in (*self.root.glob(".*"), *self.pki_dir.rglob(".*"), *self.machines_dir.rglob(".*")):
            if atomic_write.is_temporary_file(path.name):
                path.unlink(missing_ok=True)

    def remove(self) -> None:
        """Delete the directory, and `.kubeforge` if this was its last cluster.

        The target of a symlink is kept, because it may hold other files.
        """
        if self.root.is_symlink():
            self.root.unlink()
        else:
            shutil.rmtree(self.root)
        parent = self.root.parent
        if parent.is_symlink() or parent.is_mount():
            return
        if [entry.name for entry in parent.iterdir()] in ([], [".gitignore"]):
            shutil.rmtree(parent)


def remove_tree(path: Path) -> None:
    """Delete a directory recursively, if it exists."""
    with contextlib.suppress(FileNotFoundError):
        shutil.rmtree(path)
