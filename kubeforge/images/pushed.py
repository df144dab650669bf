"""Keeps pushed images in the state directory, so that `up` can send them to new nodes.

They are not copied from another node: its kubelet may have deleted them, and root on a worker could change
them. The index is replaced only after its blobs are stored, so an interrupted push leaves the earlier images.
"""

import contextlib
import fcntl
import os
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path
from urllib.parse import quote

import msgspec

from kubeforge import errors
from kubeforge.images import archives, push
from kubeforge.state import local as states


class Entry(msgspec.Struct, frozen=True, kw_only=True):
    """A pushed image. Without `machines`, it is for all nodes that are not `excluded`."""

    image: archives.Image
    machines: tuple[str, ...] = ()
    excluded: tuple[str, ...] = ()
    pin: bool = False

    def is_for(self, machine: str) -> bool:
        return machine in self.machines if self.machines else machine not in self.excluded


class Store:
    """A cluster's pushed images. Each layer is stored once."""

    def __init__(self, state: states.ClusterState) -> None:
        self._state = state
        self._directory = state.pushed_images_dir

    def entries(self) -> tuple[Entry, ...]:
        """Return the entries, the newest last.

        Raises: errors.BundleError if the index is damaged.
        """
        path = self._state.pushed_images_file
        try:
            return msgspec.json.decode(path.read_bytes(), type=tuple[Entry, ...])
        except FileNotFoundError:
            return ()
        except msgspec.DecodeError as error:
            raise errors.BundleError(
                f"{path} is damaged: {error}", hint="delete it, and push the images again"
            ) from error

    def has_blobs(self, variant: archives.Variant) -> bool:
        paths = {self._blob_path(blob.digest): blob.size for blob in variant.blobs}
        return all(path.is_file() and path.stat().st_size == size for path, size in paths.items())

    def blob_chunks(self, digest: str) -> Iterator[bytes]:
        with self._blob_path(digest).open("rb") as file:
            while chunk := file.read(archives.CHUNK):
                yield chunk

    def keep(self, sources: Sequence[push.Source], machines: Sequence[str], *, pin: bool) -> None:
        """Store images for `machines`, or for all nodes, in place of earlier ones of the same names.

        A name that was pinned stays pinned.

        Raises: errors.BundleError.
        """
        with self._changing("the nodes have the images; free some space and push again, or add --no-keep"):
            for source, image in sources:
                for variant in image.variants.values():
                    for digest in dict(variant.blobs):
                        self._write_blob(digest, source.blob_chunks(digest))
            earlier, names = self.entries(), {image.name for _, image in sources}
            pinned = {entry.image.name for entry in earlier if entry.pin}
            new = [
                Entry(image=image, machines=tuple(machines), pin=pin or image.name in pinned)
                for _, image in sources
            ]
            self._write_index([*_without(earlier, names, machines), *new])

    def forget(self, names: Collection[str], machines: Sequence[str] = ()) -> None:
        """Stop keeping the images with these names for `machines`, or for all. Raises: errors.BundleError."""
        if any(entry.image.name in names for entry in self.entries()):
            with self._changing("free some space, and run the command again"):
                self._write_index(
                    [
                        msgspec.structs.replace(entry, excluded=tuple(sorted({*entry.excluded, *machines})))
                        if entry.image.name in names and not entry.machines
                        else entry
                        for entry in _without(self.entries(), names, machines)
                    ]
                )

    def _blob_path(self, digest: str) -> Path:
        return self._directory / f"blob-{quote(digest.replace(':', '-'), safe='')}"

    def _write_blob(self, digest: str, chunks: Iterator[bytes]) -> None:
        """Write a blob even if it exists, so that another push repairs a damaged one."""
        partial_path = self._directory / "partial"
        partial_path.touch(states.PRIVATE_FILE)
        with partial_path.open("wb") as file:
            file.writelines(chunks)
            file.flush()
            os.fsync(file.fileno())
        partial_path.replace(self._blob_path(digest))

    def _write_index(self, entries: Sequence[Entry]) -> None:
        if entries:
            states.write_atomic(self._state.pushed_images_file, msgspec.json.encode(entries))
        else:
            self._state.pushed_images_file.unlink(missing_ok=True)

    @contextlib.contextmanager
    def _changing(self, hint: str) -> Iterator[None]:
        """Wait for other pushes, and afterwards delete the blobs that the index does not name."""
        self._state.create_directory()
        try:
            with contextlib.ExitStack() as stack:
                handle = os.open(states.make_dir(self._directory), os.O_RDONLY | os.O_CLOEXEC)
                stack.callback(os.close, handle)
                fcntl.flock(handle, fcntl.LOCK_EX)
                stack.callback(self._delete_unused_blobs)
                yield
        except OSError as error:
            raise errors.BundleError(
                f"cannot store the pushed images in {self._directory}: {error.strerror or error}", hint=hint
            ) from error

    def _delete_unused_blobs(self) -> None:
        used = {
            self._blob_path(blob.digest)
            for entry in self.entries()
            for variant in entry.image.variants.values()
            for blob in variant.blobs
        }
        for path in set(self._directory.iterdir()) - used:
            path.unlink()


def _without(entries: Sequence[Entry], names: Collection[str], machines: Sequence[str]) -> list[Entry]:
    """Drop the entries with these names. With `machines`, only take those off the entries' lists."""
    remaining = []
    for entry in entries:
        if entry.image.name not in names or (machines and not entry.machines):
            remaining.append(entry)
        elif machines and (others := tuple(name for name in entry.machines if name not in machines)):
            remaining.append(msgspec.structs.replace(entry, machines=others))
    return remaining


class Selection(msgspec.Struct, frozen=True):
    """The pushed images to send to a node, and why others cannot be sent."""

    entries: tuple[Entry, ...]
    problems: tuple[str, ...]


def select(store: Store, machine: str, architecture: str, present: Collection[str]) -> Selection:
    """Return the pushed images whose names a node lacks. An empty `architecture` is not known yet.

    An image that it has is never replaced, because a pull or another administrator may have brought a newer
    one.
    """
    missing = [
        entry for entry in store.entries() if entry.image.name not in present and entry.is_for(machine)
    ]
    fitting = {
        entry.image.name: entry
        for entry in missing
        if not architecture or architecture in entry.image.variants
    }
    problems = {
        entry.image.name: f"it is not built for {architecture}"
        for entry in missing
        if entry.image.name not in fitting
    }
    problems |= {
        name: "its copy in the state directory is incomplete"
        for name, entry in fitting.items()
        if not all(map(store.has_blobs, entry.image.variants.values()))
    }
    return Selection(
        tuple(entry for name, entry in fitting.items() if name not in problems),
        tuple(f"{machine} lacks the pushed image {name}, and {reason}" for name, reason in problems.items()),
    )
