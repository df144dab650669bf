"""Packs the irreplaceable parts of the state directory into the archive that the cluster stores.

Root on a machine could tamper with an archive, so only expected files are extracted and none is executed.
Admin kubeconfigs are excluded, because each administrator issues their own. Cloud resource state and private
SSH keys are included only in encrypted archives, which cannot be read or altered without the passphrase.
"""

import hashlib
import io
import re
import tarfile
from collections.abc import Mapping
from pathlib import PurePosixPath

import msgspec

from control_plane.lib.files import atomic_write
from kubeforge import errors
from kubeforge.state import encryption
from kubeforge.state import local as states

_STALE_NODES = "stale-nodes.json"
_SHARED_PATTERNS = (
    "adoption.json",
    "cluster.json",
    "members.json",
    "migration.json",
    "pools.json",
    "python.json",
    _STALE_NODES,
    "system-packages.json",
    "verify-kubelets",
    "pki/**",
    "files/**",
    "machines/host_keys/*.public",
    "machines/outputs.json",
)
_ENCRYPTED_ONLY_PATTERNS = (
    "machines/id_ed25519",
    "machines/host_keys/*",
    "machines/passphrase",
    "machines/backend/.pulumi/meta.yaml",
    "machines/backend/.pulumi/stacks/**",
)
_TEMPORARY_PATTERNS = ("pki/bootstrap-token", f"files/*/{states.BOOTSTRAP_KUBECONFIG}")
"""Temporary files that exist only while machines join."""
_ARCHIVE_NAME_PATTERN = re.compile(
    r"(?P<revision>\d{1,9})-(?P<digest>[0-9a-f]{16})\.tar\.gz(?P<sealed>\.vault)?"
)
type Files = Mapping[str, bytes]


class Revision(msgspec.Struct, frozen=True, order=True):
    """A numbered version of the state. `digest` covers its files."""

    number: int
    digest: str
    sealed: bool = False

    @property
    def file_name(self) -> str:
        """The name of its archive."""
        return f"{self.number}-{self.digest}.tar.gz{'.vault' if self.sealed else ''}"


def parse_revision(file: str) -> Revision | None:
    """Read an archive's name; None for any other file."""
    match = _ARCHIVE_NAME_PATTERN.fullmatch(file)
    return Revision(int(match["revision"]), match["digest"], bool(match["sealed"])) if match else None


def _matches_any_pattern(path: PurePosixPath, patterns: tuple[str, ...]) -> bool:
    for pattern in patterns:
        if pattern.endswith("/**"):
            if str(path).startswith(pattern.removesuffix("**")):
                return True
        elif len(path.parts) == pattern.count("/") + 1 and path.match(pattern):
            return True
    return False


def should_archive(name: str, *, sealed: bool) -> bool:
    """Return whether a file of the state directory belongs in an archive."""
    path = PurePosixPath(name)
    if (
        path.is_absolute()
        or ".." in path.parts
        or str(path) != name
        or _matches_any_pattern(path, _TEMPORARY_PATTERNS)
        or atomic_write.is_temporary_file(path.name)
    ):
        return False
    return _matches_any_pattern(path, _SHARED_PATTERNS + (_ENCRYPTED_ONLY_PATTERNS if sealed else ()))


def read_files(state: states.ClusterState, *, sealed: bool) -> dict[str, bytes]:
    """Return the content of the files to archive, by name."""
    # Do not walk the bundles, which are large and never archived.
    top_paths = [
        path
        for path in state.root.glob("*")
        if path not in (state.bundle_dir, state.logs_dir, state.ansible_dir)
    ]
    paths = [
        path
        for top_path in top_paths
        for path in ([top_path] if top_path.is_file() else top_path.rglob("*"))
        if path.is_file()
    ]
    names = {str(path.relative_to(state.root)): path for path in paths}
    return {
        name: path.read_bytes() for name, path in sorted(names.items()) if should_archive(name, sealed=sealed)
    }


def content_digest(content: Files) -> str:
    total = hashlib.sha256()
    for name, data in sorted(content.items()):
        total.update(f"{name}\0{len(data)}\0".encode() + data)
    return total.hexdigest()[:16]


def irreplaceable_files(content: Files) -> dict[str, bytes]:
    """Return all files but the machines' certificates and the list of stale Nodes.

    `up` deletes that list after it has published the state, which must not make the copies diverge.
    """
    return {
        name: data for name, data in content.items() if not name.startswith("files/") and name != _STALE_NODES
    }


def pack_archive(content: Files, passphrase: str) -> bytes:
    """Return the archive, encrypted if there is a passphrase."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w:gz") as tar:
        for name, data in content.items():
            entry = tarfile.TarInfo(name)
            entry.mode, entry.size = states.PRIVATE_FILE, len(data)
            tar.addfile(entry, io.BytesIO(data))
    return encryption.encrypt(buffer.getvalue(), passphrase) if passphrase else buffer.getvalue()


def unpack_archive(data: bytes, passphrase: str) -> dict[str, bytes]:
    """Return the expected files from an archive.

    Raises: errors.StateError if it is damaged or the passphrase is wrong.
    """
    is_encrypted = encryption.is_encrypted(data)
    plaintext = encryption.decrypt(data, passphrase) if is_encrypted else data
    contents: dict[str, bytes] = {}
    try:
        with tarfile.open(fileobj=io.BytesIO(plaintext), mode="r:gz") as tar:
            for entry in tar:
                file = tar.extractfile(entry) if entry.isreg() else None
                if file is not None and should_archive(entry.name, sealed=is_encrypted):
                    contents[entry.name] = file.read()
    except (tarfile.TarError, OSError, EOFError) as error:
        raise errors.StateError(f"the archive of the cluster's state is damaged: {error}") from error
    return contents


def replace_shared_files(state: states.ClusterState, content: Files, *, sealed: bool) -> None:
    """Replace the shared files with an archive's. Files that are never archived are kept."""
    state.create_directory()
    for name in read_files(state, sealed=sealed).keys() - content.keys():
        (state.root / name).unlink()
    for name, data in content.items():
        states.write_atomic(state.root / name, data)
