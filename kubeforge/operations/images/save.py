"""Saves the nodes' images to one archive, downloading and verifying each blob once."""

from __future__ import annotations

import functools
import hashlib
import json
import os
import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, BinaryIO

import msgspec
import paramiko

from control_plane.api.meta import Object
from kubeforge import errors
from kubeforge.inventory import model
from kubeforge.operations.images import layout, nodes, references
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states

_MAX_MANIFEST = 8 << 20


class ImageSource(msgspec.Struct, frozen=True, kw_only=True):
    """An image for one architecture, and the node to download it from."""

    name: str
    digest: str
    architecture: str
    machine: str


def of_pods(pods: Iterable[Object]) -> tuple[str, ...]:
    """Return the full names of all images that pods name."""
    found: set[str] = set()
    for pod in pods:
        spec = pod.get("spec", {})
        for kind in ("initContainers", "containers", "ephemeralContainers"):
            found |= {str(one["image"]) for one in spec.get(kind) or () if one.get("image")}
        found |= {
            str(volume["image"]["reference"])
            for volume in spec.get("volumes") or ()
            if volume.get("image", {}).get("reference")
        }
    return tuple(sorted({references.full_if_valid(name) for name in found}))


def choose(
    names: Sequence[str], looked: Mapping[str, nodes.Contents]
) -> tuple[tuple[ImageSource, ...], tuple[str, ...]]:
    """Return a source for each image and architecture, and the names that no node has."""
    found: dict[tuple[str, str], ImageSource] = {}
    for machine, contents in looked.items():
        for name in names:
            if held := contents.images.get(name):
                key = (name, contents.architecture)
                found.setdefault(
                    key,
                    ImageSource(
                        name=name, digest=held.digest, architecture=contents.architecture, machine=machine
                    ),
                )
    present = {name for name, _ in found}
    return tuple(found[key] for key in sorted(found)), tuple(name for name in names if name not in present)


class Writer:
    """Writes the archive, skipping blobs that it already contains."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self._written: dict[str, bytes] = {}
        self.size = 0

    def put(self, chunks: Iterable[bytes]) -> None:
        for chunk in chunks:
            self._file.write(chunk)
            self.size += len(chunk)

    def image(self, wanted: ImageSource, fetch: Callable[[str], Iterator[bytes]]) -> layout.Descriptor:
        """Download an image for one architecture and return its descriptor."""
        top = self._manifest(wanted.digest, fetch)
        manifests = [top]
        if "manifests" in top:
            children = [one for one in top["manifests"] if _is_for(one.get("platform"), wanted.architecture)]
            manifests = [self._manifest(one["digest"], fetch) for one in children[:1]]
        if not manifests:
            raise errors.BundleError(f"{wanted.name} has no variant for {wanted.architecture}")
        for manifest in manifests:
            for part in (manifest["config"], *manifest["layers"]):
                if part["digest"] not in self._written:
                    self.put(layout.blob(part["digest"], part["size"], _checked(part, fetch(part["digest"]))))
                    self._written[part["digest"]] = b""
        kind = top.get("mediaType") or (layout.INDEX_TYPE if "manifests" in top else layout.MANIFEST_TYPE)
        size = len(self._written[wanted.digest])
        return layout.named({"mediaType": kind, "digest": wanted.digest, "size": size}, wanted.name)

    def end(self, images: Iterable[layout.Descriptor]) -> None:
        self.put(layout.head(images))
        self.put([layout.END])

    def _manifest(self, digest: str, fetch: Callable[[str], Iterator[bytes]]) -> Any:
        if not (data := self._written.get(digest)):
            data = b"".join(_bounded(fetch(digest)))
            self.put(layout.blob(digest, len(data), _checked({"digest": digest, "size": len(data)}, [data])))
            self._written[digest] = data
        return json.loads(data)


def _is_for(platform: Mapping[str, str] | None, architecture: str) -> bool:
    return platform is None or (
        platform.get("os") == "linux" and platform.get("architecture") == architecture
    )


def _bounded(chunks: Iterable[bytes]) -> Iterator[bytes]:
    size = 0
    for chunk in chunks:
        size += len(chunk)
        if size > _MAX_MANIFEST:
            raise errors.BundleError("an image manifest is too large to be valid")
        yield chunk


def _checked(part: layout.Descriptor, chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Pass a blob through, and fail if its size or digest does not match the descriptor."""
    checksum, size = hashlib.sha256(), 0
    for chunk in chunks:
        checksum.update(chunk)
        size += len(chunk)
        yield chunk
    if size != part["size"] or f"sha256:{checksum.hexdigest()}" != part["digest"]:
        raise errors.BundleError(
            f"{part['digest']} arrived damaged or incomplete",
            hint="try again; the node's disk may be failing",
        )


def _fetch(client: paramiko.SSHClient, machine: model.Machine, digest: str) -> Iterator[bytes]:
    return nodes.read(client, machine, f"{nodes.CTR} content get {shlex.quote(digest)}")


def run(
    target: Path,
    wanted: Sequence[ImageSource],
    machines: Sequence[model.Machine],
    state: states.ClusterState,
    progress: Callable[[str, str], None],
) -> int:
    """Write the archive and return its size in bytes. An existing file is replaced only on success.

    Raises: errors.MachineError, errors.BundleError.
    """
    by_name = {machine.name: machine for machine in machines}
    temporary = target.with_name(f".{target.name}.{os.getpid()}")
    index: dict[tuple[str, str], layout.Descriptor] = {}
    try:
        with temporary.open("xb") as file:
            writer = Writer(file)
            for name in dict.fromkeys(one.machine for one in wanted):
                machine = by_name[name]
                with ssh.connect(machine, state.known_hosts) as client:
                    for one in (one for one in wanted if one.machine == name):
                        progress(name, f"sending {one.name}")
                        fetch = functools.partial(_fetch, client, machine)
                        index[one.name, one.digest] = writer.image(one, fetch)
            writer.end(index.values())
        temporary.replace(target)
    except ssh.Unreachable as error:
        raise errors.MachineError([str(error)], hint=error.hint) from error
    except OSError as error:
        raise errors.BundleError(f"{target}: {error.strerror or error}") from error
    finally:
        temporary.unlink(missing_ok=True)
    return writer.size
