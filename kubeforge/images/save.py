"""Saves the nodes' images to one archive, downloading and verifying each blob once."""

import functools
import hashlib
import json
import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, BinaryIO

import msgspec
import paramiko

from control_plane.api.meta import Object
from kubeforge import errors
from kubeforge.images import layout, nodes, references
from kubeforge.inventory import model
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states

_MAX_MANIFEST = 8 << 20


class ImageSource(msgspec.Struct, frozen=True, kw_only=True):
    """An image for one architecture, and the node to download it from."""

    name: str
    digest: str
    architecture: str
    machine: str


def pod_images(pods: Iterable[Object]) -> tuple[str, ...]:
    """Return the full names of all images that pods name."""
    names: set[str] = set()
    for pod in pods:
        spec = pod.get("spec", {})
        for field in ("initContainers", "containers", "ephemeralContainers"):
            names |= {
                str(container["image"]) for container in spec.get(field) or () if container.get("image")
            }
        names |= {
            str(volume["image"]["reference"])
            for volume in spec.get("volumes") or ()
            if volume.get("image", {}).get("reference")
        }
    return tuple(sorted({references.qualify_image_name_if_valid(name) for name in names}))


def choose_image_sources(
    names: Sequence[str], contents_by_node: Mapping[str, nodes.Contents]
) -> tuple[tuple[ImageSource, ...], tuple[str, ...]]:
    """Return a source for each image and architecture, and the names that no node has."""
    by_key: dict[tuple[str, str], ImageSource] = {}
    for machine, contents in contents_by_node.items():
        for name in names:
            if node_image := contents.images.get(name):
                key = (name, contents.architecture)
                by_key.setdefault(
                    key,
                    ImageSource(
                        name=name,
                        digest=node_image.digest,
                        architecture=contents.architecture,
                        machine=machine,
                    ),
                )
    available_names = {name for name, _ in by_key}
    return tuple(by_key[key] for key in sorted(by_key)), tuple(
        name for name in names if name not in available_names
    )


class Writer:
    """Writes the archive, skipping blobs that it already contains."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self._written_blobs: dict[str, bytes] = {}
        self.size_bytes = 0

    def put(self, chunks: Iterable[bytes]) -> None:
        for chunk in chunks:
            self._file.write(chunk)
            self.size_bytes += len(chunk)

    def download_image(
        self, source: ImageSource, fetch: Callable[[str], Iterator[bytes]]
    ) -> layout.Descriptor:
        """Download an image for one architecture and return its descriptor."""
        root_manifest = self._fetch_manifest(source.digest, fetch)
        manifests = [root_manifest]
        if "manifests" in root_manifest:
            child = choose_variant(root_manifest, source.architecture)
            manifests = [self._fetch_manifest(child["digest"], fetch)] if child else []
        if not manifests:
            raise errors.BundleError(f"{source.name} has no variant for {source.architecture}")
        for manifest in manifests:
            for descriptor in (manifest["config"], *manifest["layers"]):
                if descriptor["digest"] not in self._written_blobs:
                    self.put(
                        layout.blob_tar_entry(
                            descriptor["digest"],
                            descriptor["size"],
                            _verify_blob(descriptor, fetch(descriptor["digest"])),
                        )
                    )
                    self._written_blobs[descriptor["digest"]] = b""
        media_type = root_manifest.get("mediaType") or (
            layout.INDEX_TYPE if "manifests" in root_manifest else layout.MANIFEST_TYPE
        )
        size = len(self._written_blobs[source.digest])
        return layout.with_image_name(
            {"mediaType": media_type, "digest": source.digest, "size": size}, source.name
        )

    def finish_archive(self, images: Iterable[layout.Descriptor]) -> None:
        self.put(layout.oci_metadata_tar_entries(images))
        self.put([layout.END_OF_ARCHIVE])

    def _fetch_manifest(self, digest: str, fetch_blob: Callable[[str], Iterator[bytes]]) -> Any:
        if not (data := self._written_blobs.get(digest)):
            data = b"".join(_limit_manifest_size(fetch_blob(digest)))
            self.put(
                layout.blob_tar_entry(
                    digest, len(data), _verify_blob({"digest": digest, "size": len(data)}, [data])
                )
            )
            self._written_blobs[digest] = data
        return json.loads(data)


def choose_variant(index: Mapping[str, Any], architecture: str) -> layout.Descriptor | None:
    """Return the entry of an image index for Linux on `architecture`."""
    return next(
        (child for child in index["manifests"] if _matches_architecture(child.get("platform"), architecture)),
        None,
    )


def _matches_architecture(platform: Mapping[str, str] | None, architecture: str) -> bool:
    return platform is None or (
        platform.get("os") == "linux" and platform.get("architecture") == architecture
    )


def _limit_manifest_size(chunks: Iterable[bytes]) -> Iterator[bytes]:
    size = 0
    for chunk in chunks:
        size += len(chunk)
        if size > _MAX_MANIFEST:
            raise errors.BundleError("an image manifest is too large to be valid")
        yield chunk


def _verify_blob(part: layout.Descriptor, chunks: Iterable[bytes]) -> Iterator[bytes]:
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


def _fetch_blob(client: paramiko.SSHClient, machine: model.Machine, digest: str) -> Iterator[bytes]:
    return nodes.stream_script_output(client, machine, t"{nodes.CTR} content get {digest}")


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
    temp_path = target.with_name(f".{target.name}.{os.getpid()}")
    index: dict[tuple[str, str], layout.Descriptor] = {}
    try:
        with temp_path.open("xb") as file:
            writer = Writer(file)
            for name in dict.fromkeys(source.machine for source in wanted):
                machine = by_name[name]
                with ssh.connect(machine, state.known_hosts) as client:
                    for source in (source for source in wanted if source.machine == name):
                        progress(name, f"sending {source.name}")
                        fetch_blob = functools.partial(_fetch_blob, client, machine)
                        index[source.name, source.digest] = writer.download_image(source, fetch_blob)
            writer.finish_archive(index.values())
        temp_path.replace(target)
    except ssh.Unreachable as error:
        raise errors.MachineError([str(error)], hint=error.hint) from error
    except OSError as error:
        raise errors.BundleError(f"{target}: {error.strerror or error}") from error
    except layout.MALFORMED as error:
        raise errors.BundleError(
            f"a node has sent a malformed manifest: {error!r}", hint="pull or push that image again"
        ) from error
    finally:
        temp_path.unlink(missing_ok=True)
    return writer.size_bytes
