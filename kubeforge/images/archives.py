"""Reads OCI and Docker image archives, compressed or not.

It supports the output of `docker save`, `podman save`, `skopeo`, `ctr images export` and `kubeforge images
save`. A Docker archive is presented as an OCI layout. Its layer digests come from the image configuration, so
nothing is read twice.

Source: opencontainers/image-spec, image-layout.md and image-index.md; moby/docker-image-spec, v1.2.
"""

import contextlib
import hashlib
import io
import json
import os
import shutil
import tarfile
import tempfile
from collections.abc import Callable, Iterator, Mapping
from compression import bz2, gzip, lzma, zlib, zstd
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple

import msgspec

from kubeforge import errors
from kubeforge.images import layout, references

CHUNK = 1 << 18
_MAX_JSON = 32 << 20
_COMPRESSION_MAGIC = {b"\x1f\x8b": "gzip", b"BZh": "bzip2", b"\xfd7zXZ": "xz", b"\x28\xb5\x2f\xfd": "zstd"}
_OPENERS: dict[str, Callable[[Path], io.BufferedIOBase]] = {
    "gzip": gzip.open,
    "bzip2": bz2.open,
    "xz": lzma.open,
    "zstd": zstd.open,
}
_LAYER = "application/vnd.oci.image.layer.v1.tar"

_CONFIG = "application/vnd.oci.image.config.v1+json"


class Blob(NamedTuple):
    """A blob's digest and its size in bytes."""

    digest: str
    size: int


class Variant(msgspec.Struct, frozen=True, kw_only=True):
    """The blobs of an image for one architecture. `config` is the image ID that runtimes show."""

    config: str
    blobs: tuple[Blob, ...]


class Image(msgspec.Struct, frozen=True, kw_only=True):
    """An image by its full name; `variants` by architecture, as far as the archive has them."""

    name: str
    descriptor: layout.Descriptor
    variants: Mapping[str, Variant]


class Archive:
    """An open archive; its methods may be called from any thread."""

    def __init__(self, path: Path, handle: int) -> None:
        """Wrap the uncompressed archive that is open as `handle`. `path` is for messages."""
        self.path = path
        self._file_descriptor = handle
        self._blob_locations: dict[str, tuple[int, int]] = {}
        self._generated_blobs: dict[str, bytes] = {}
        self.images: tuple[Image, ...] = ()

    def blob_chunks(self, digest: str) -> Iterator[bytes]:
        """Yield a blob's content."""
        if digest in self._generated_blobs:
            yield self._generated_blobs[digest]
            return
        offset, remaining_bytes = self._blob_locations[digest]
        while remaining_bytes:
            data = os.pread(self._file_descriptor, min(CHUNK, remaining_bytes), offset)
            if not data:
                raise errors.BundleError(f"{self.path} is truncated")
            yield data
            offset, remaining_bytes = offset + len(data), remaining_bytes - len(data)

    def _read_json_blob(self, digest: str) -> Any:
        return json.loads(b"".join(self.blob_chunks(digest)))

    def _read_json_file(self, files: Mapping[str, tuple[int, int]], name: str) -> Any:
        """Parse a JSON file of the archive by name."""
        offset, size = files[name]
        if size > _MAX_JSON:
            raise ValueError(f"{name} is too large")
        return json.loads(os.pread(self._file_descriptor, size, offset))

    def load(self, name_override: str = "") -> None:
        """Index the archive's images.

        Raises: ValueError, KeyError or tarfile.TarError if it is not an image archive.
        """
        with os.fdopen(os.dup(self._file_descriptor), "rb") as file:
            files = dict(_file_locations(file))
        tags: dict[str, list[str]] = {}
        if "index.json" in files:
            for name, location in files.items():
                if name.startswith("blobs/"):
                    self._blob_locations[name.removeprefix("blobs/").replace("/", ":")] = location
            descriptors = self._read_json_file(files, "index.json")["manifests"]
        elif "manifest.json" in files:
            descriptors = [
                self._docker_image(files, entry, tags)
                for entry in self._read_json_file(files, "manifest.json")
            ]
        else:
            raise ValueError("it has neither index.json nor manifest.json")
        by_key: dict[tuple[str, str], Image] = {}
        for descriptor in descriptors:
            names = tags.get(descriptor["digest"]) or [_image_name(descriptor)]
            if name_override:
                names = [name_override]
            variants = self._read_variants(descriptor)
            for name in filter(None, names):
                image = Image(
                    name=references.fully_qualify_image_name(name), descriptor=descriptor, variants=variants
                )
                by_key[image.name, descriptor["digest"]] = image
        if descriptors and not by_key:
            raise errors.BundleError(
                f"{self.path}: its image has no name", hint="give it one with --name registry/team/app:1"
            )
        if name_override and len(descriptors) > 1:
            raise errors.BundleError(
                f"{self.path} has {len(descriptors)} images, but --name applies to a single one"
            )
        self.images = tuple(by_key.values())

    def _docker_image(
        self, files: Mapping[str, tuple[int, int]], image: Mapping[str, Any], tags: dict[str, list[str]]
    ) -> layout.Descriptor:
        """Return the OCI manifest of an image in a docker archive."""
        offset, size = files[image["Config"]]
        data = os.pread(self._file_descriptor, size, offset)
        config = self._add_generated_blob(data, _CONFIG)
        layers = []
        for name, digest in zip(image["Layers"], json.loads(data)["rootfs"]["diff_ids"], strict=True):
            (offset, size), media_type = files[name], _LAYER
            if compression := _detect_compression(os.pread(self._file_descriptor, 8, offset)):
                digest, media_type = self._compute_digest(offset, size), f"{_LAYER}+{compression}"
            self._blob_locations[digest] = files[name]
            layers.append({"mediaType": media_type, "digest": digest, "size": size})
        manifest = {"schemaVersion": 2, "mediaType": layout.MANIFEST_TYPE, "config": config, "layers": layers}
        descriptor = self._add_generated_blob(
            json.dumps(manifest, separators=(",", ":")).encode(), layout.MANIFEST_TYPE
        )
        tags.setdefault(descriptor["digest"], []).extend(image.get("RepoTags") or [])
        return descriptor

    def _add_generated_blob(self, data: bytes, media_type: str) -> layout.Descriptor:
        digest = f"sha256:{hashlib.sha256(data).hexdigest()}"
        self._generated_blobs[digest] = data
        return {"mediaType": media_type, "digest": digest, "size": len(data)}

    def _compute_digest(self, offset: int, remaining_bytes: int) -> str:
        checksum = hashlib.sha256()
        while remaining_bytes and (
            data := os.pread(self._file_descriptor, min(CHUNK, remaining_bytes), offset)
        ):
            checksum.update(data)
            offset, remaining_bytes = offset + len(data), remaining_bytes - len(data)
        return f"sha256:{checksum.hexdigest()}"

    def _has_blob(self, digest: str) -> bool:
        return digest in self._blob_locations or digest in self._generated_blobs

    def _read_variants(self, root_descriptor: layout.Descriptor) -> dict[str, Variant]:
        if not self._has_blob(root_descriptor["digest"]):
            return {}
        value = self._read_json_blob(root_descriptor["digest"])
        if "manifests" not in value:
            variant = self._build_variant((), root_descriptor, value)
            return dict([variant]) if variant else {}
        by_architecture: dict[str, Variant] = {}
        for child in value["manifests"]:
            if child.get("platform", {}).get("os") == "unknown" or not self._has_blob(child["digest"]):
                continue  # an attestation, or a platform that was omitted
            manifest = self._read_json_blob(child["digest"])
            if "manifests" not in manifest and (
                variant := self._build_variant((root_descriptor,), child, manifest)
            ):
                by_architecture.setdefault(*variant)
        return by_architecture

    def _build_variant(
        self, parents: tuple[layout.Descriptor, ...], descriptor: layout.Descriptor, manifest: Any
    ) -> tuple[str, Variant] | None:
        config, layers = manifest["config"], manifest["layers"]
        parts = (*parents, descriptor, config, *layers)
        if not all(self._has_blob(descriptor["digest"]) for descriptor in parts):
            return None
        platform = self._read_json_blob(config["digest"])
        if platform.get("os", "linux") != "linux":
            return None
        blobs = tuple(dict.fromkeys(Blob(descriptor["digest"], descriptor["size"]) for descriptor in parts))
        return platform["architecture"], Variant(config=config["digest"], blobs=blobs)


@contextlib.contextmanager
def open_archive(path: Path, name: str = "") -> Iterator[Archive]:
    """Open an archive. With `name`, it must hold a single image, which gets that name instead of its own.

    Raises: errors.BundleError.
    """
    if path.is_dir():
        raise errors.BundleError(
            f"{path} is a directory, not an archive",
            hint=f"pack an OCI layout with: tar -C {path} -cf images.tar .",
        )
    with contextlib.ExitStack() as stack:
        try:
            tar_path = stack.enter_context(_uncompressed_path(path))
            handle = os.open(tar_path, os.O_RDONLY)
            stack.callback(os.close, handle)
            archive = Archive(path, handle)
            archive.load(name)
        except OSError as error:
            raise errors.BundleError(f"{path}: {error.strerror or error}") from error
        except (tarfile.TarError, *layout.MALFORMED) as error:
            reason = f"{error} is missing" if isinstance(error, KeyError) else str(error)
            raise errors.BundleError(
                f"{path} is not an image archive: {reason}",
                hint="create one with docker save, podman save or kubeforge images save",
            ) from error
        yield archive


def _image_name(descriptor: layout.Descriptor) -> str:
    """Return the image name from a descriptor's annotations. A bare tag does not count."""
    annotations = descriptor.get("annotations") or {}
    name = str(annotations.get(layout.REF_NAME) or "")
    return str(annotations.get(layout.NAME) or "") or (name if "/" in name or ":" in name else "")


def _file_locations(file: BinaryIO) -> Iterator[tuple[str, tuple[int, int]]]:
    """Yield each file's offset and size, resolving the links that older Docker versions write."""
    links: dict[str, str] = {}
    locations: dict[str, tuple[int, int]] = {}
    with tarfile.open(fileobj=file, mode="r:") as archive:
        for member in archive:
            name = os.path.normpath(member.name)
            if member.isreg():
                locations[name] = (member.offset_data, member.size)
            elif member.issym():
                links[name] = os.path.normpath(os.path.join(os.path.dirname(name), member.linkname))
            elif member.islnk():
                links[name] = os.path.normpath(member.linkname)
    yield from locations.items()
    yield from ((name, locations[target]) for name, target in links.items() if target in locations)


def _detect_compression(first_bytes: bytes) -> str:
    return next((name for magic, name in _COMPRESSION_MAGIC.items() if first_bytes.startswith(magic)), "")


@contextlib.contextmanager
def _uncompressed_path(path: Path) -> Iterator[Path]:
    """Yield the archive's path, decompressing it to a temporary file if necessary."""
    with path.open("rb") as file:
        compression = _detect_compression(file.read(8))
    if not compression:
        yield path
        return
    with (
        _OPENERS[compression](path) as source,
        tempfile.NamedTemporaryFile(
            prefix="kubeforge-", suffix=".tar", dir=_temporary_directory()
        ) as tar_file,
    ):
        try:
            shutil.copyfileobj(source, tar_file, CHUNK)
        except (EOFError, zlib.error, lzma.LZMAError, zstd.ZstdError) as error:
            raise ValueError(str(error)) from error
        tar_file.flush()
        yield Path(tar_file.name)


def _temporary_directory() -> str:
    """Return a temporary directory large enough for images. `/tmp` may be in memory."""
    return os.environ.get("TMPDIR") or "/var/tmp"
