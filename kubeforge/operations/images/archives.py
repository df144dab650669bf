"""Reads OCI and Docker image archives, compressed or not.

It supports the output of `docker save`, `podman save`, `skopeo`, `ctr images export` and `kubeforge images
save`. A Docker archive is presented as an OCI layout. Its layer digests come from the image configuration, so
nothing is read twice.

Source: opencontainers/image-spec, image-layout.md and image-index.md; moby/docker-image-spec, v1.2.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import shutil
import subprocess
import tarfile
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple

import msgspec

from kubeforge import errors
from kubeforge.operations.images import layout, references

CHUNK = 1 << 18
_MAX_JSON = 32 << 20
_PACKED = {b"\x1f\x8b": "gzip", b"BZh": "bzip2", b"\xfd7zXZ": "xz", b"\x28\xb5\x2f\xfd": "zstd"}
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
        self._handle = handle
        self._places: dict[str, tuple[int, int]] = {}
        self._made: dict[str, bytes] = {}
        self.images: tuple[Image, ...] = ()

    def chunks(self, digest: str) -> Iterator[bytes]:
        """Yield a blob's content."""
        if digest in self._made:
            yield self._made[digest]
            return
        offset, left = self._places[digest]
        while left:
            data = os.pread(self._handle, min(CHUNK, left), offset)
            if not data:
                raise errors.BundleError(f"{self.path} is truncated")
            yield data
            offset, left = offset + len(data), left - len(data)

    def _json(self, digest: str) -> Any:
        return json.loads(b"".join(self.chunks(digest)))

    def _read(self, files: Mapping[str, tuple[int, int]], name: str) -> Any:
        """Parse a JSON file of the archive by name."""
        offset, size = files[name]
        if size > _MAX_JSON:
            raise ValueError(f"{name} is too large")
        return json.loads(os.pread(self._handle, size, offset))

    def load(self, given_name: str = "") -> None:
        """Index the archive's images.

        Raises: ValueError, KeyError or tarfile.TarError if it is not an image archive.
        """
        with os.fdopen(os.dup(self._handle), "rb") as file:
            files = dict(_files(file))
        tags: dict[str, list[str]] = {}
        if "index.json" in files:
            for name, place in files.items():
                if name.startswith("blobs/"):
                    self._places[name.removeprefix("blobs/").replace("/", ":")] = place
            listed = self._read(files, "index.json")["manifests"]
        elif "manifest.json" in files:
            listed = [self._docker_image(files, one, tags) for one in self._read(files, "manifest.json")]
        else:
            raise ValueError("it has neither index.json nor manifest.json")
        found: dict[tuple[str, str], Image] = {}
        for descriptor in listed:
            names = tags.get(descriptor["digest"]) or [_name(descriptor)]
            if given_name:
                names = [given_name]
            variants = self._variants(descriptor)
            for name in filter(None, names):
                image = Image(name=references.full(name), descriptor=descriptor, variants=variants)
                found[image.name, descriptor["digest"]] = image
        if listed and not found:
            raise errors.BundleError(
                f"{self.path}: its image has no name", hint="give it one with --name registry/team/app:1"
            )
        if given_name and len(listed) > 1:
            raise errors.BundleError(
                f"{self.path} has {len(listed)} images, but --name applies to a single one"
            )
        self.images = tuple(found.values())

    def _docker_image(
        self, files: Mapping[str, tuple[int, int]], image: Mapping[str, Any], tags: dict[str, list[str]]
    ) -> layout.Descriptor:
        """Return the OCI manifest of an image in a docker archive."""
        offset, size = files[image["Config"]]
        data = os.pread(self._handle, size, offset)
        config = self._make(data, _CONFIG)
        layers = []
        for name, digest in zip(image["Layers"], json.loads(data)["rootfs"]["diff_ids"], strict=True):
            place, kind = files[name], _LAYER
            if packed := _compression(os.pread(self._handle, 8, place[0])):
                digest, kind = self._hash(place), f"{_LAYER}+{packed}"
            self._places[digest] = place
            layers.append({"mediaType": kind, "digest": digest, "size": place[1]})
        manifest = {"schemaVersion": 2, "mediaType": layout.MANIFEST_TYPE, "config": config, "layers": layers}
        made = self._make(json.dumps(manifest, separators=(",", ":")).encode(), layout.MANIFEST_TYPE)
        tags.setdefault(made["digest"], []).extend(image.get("RepoTags") or [])
        return made

    def _make(self, data: bytes, kind: str) -> layout.Descriptor:
        digest = f"sha256:{hashlib.sha256(data).hexdigest()}"
        self._made[digest] = data
        return {"mediaType": kind, "digest": digest, "size": len(data)}

    def _hash(self, place: tuple[int, int]) -> str:
        checksum, (offset, left) = hashlib.sha256(), place
        while left and (data := os.pread(self._handle, min(CHUNK, left), offset)):
            checksum.update(data)
            offset, left = offset + len(data), left - len(data)
        return f"sha256:{checksum.hexdigest()}"

    def _has(self, digest: str) -> bool:
        return digest in self._places or digest in self._made

    def _variants(self, top: layout.Descriptor) -> dict[str, Variant]:
        if not self._has(top["digest"]):
            return {}
        value = self._json(top["digest"])
        if "manifests" not in value:
            variant = self._variant((), top, value)
            return dict([variant]) if variant else {}
        found: dict[str, Variant] = {}
        for child in value["manifests"]:
            if child.get("platform", {}).get("os") == "unknown" or not self._has(child["digest"]):
                continue  # an attestation, or a platform that was omitted
            manifest = self._json(child["digest"])
            if "manifests" not in manifest and (variant := self._variant((top,), child, manifest)):
                found.setdefault(*variant)
        return found

    def _variant(
        self, above: tuple[layout.Descriptor, ...], own: layout.Descriptor, manifest: Any
    ) -> tuple[str, Variant] | None:
        config, layers = manifest["config"], manifest["layers"]
        parts = (*above, own, config, *layers)
        if not all(self._has(part["digest"]) for part in parts):
            return None
        platform = self._json(config["digest"])
        if platform.get("os", "linux") != "linux":
            return None
        blobs = tuple(dict.fromkeys(Blob(part["digest"], part["size"]) for part in parts))
        return platform["architecture"], Variant(config=config["digest"], blobs=blobs)


@contextlib.contextmanager
def opened(path: Path, name: str = "") -> Iterator[Archive]:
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
            plain = stack.enter_context(_decompressed(path))
            handle = os.open(plain, os.O_RDONLY)
            stack.callback(os.close, handle)
            archive = Archive(path, handle)
            archive.load(name)
        except OSError as error:
            raise errors.BundleError(f"{path}: {error.strerror or error}") from error
        except (tarfile.TarError, KeyError, TypeError, AttributeError, ValueError) as error:
            told = f"{error} is missing" if isinstance(error, KeyError) else str(error)
            raise errors.BundleError(
                f"{path} is not an image archive: {told}",
                hint="create one with docker save, podman save or kubeforge images save",
            ) from error
        yield archive


def _name(descriptor: layout.Descriptor) -> str:
    """Return the image name from a descriptor's annotations. A bare tag does not count."""
    annotations = descriptor.get("annotations") or {}
    name = str(annotations.get(layout.REF_NAME) or "")
    return str(annotations.get(layout.NAME) or "") or (name if "/" in name or ":" in name else "")


def _files(file: BinaryIO) -> Iterator[tuple[str, tuple[int, int]]]:
    """Yield each file's offset and size, resolving the links that older Docker versions write."""
    links: dict[str, str] = {}
    places: dict[str, tuple[int, int]] = {}
    with tarfile.open(fileobj=file, mode="r:") as archive:
        for member in archive:
            name = os.path.normpath(member.name)
            if member.isreg():
                places[name] = (member.offset_data, member.size)
            elif member.issym():
                links[name] = os.path.normpath(os.path.join(os.path.dirname(name), member.linkname))
            elif member.islnk():
                links[name] = os.path.normpath(member.linkname)
    yield from places.items()
    yield from ((name, places[target]) for name, target in links.items() if target in places)


def _compression(head: bytes) -> str:
    return next((name for mark, name in _PACKED.items() if head.startswith(mark)), "")


@contextlib.contextmanager
def _decompressed(path: Path) -> Iterator[Path]:
    """Yield the archive's path, decompressing it to a temporary file if necessary."""
    with path.open("rb") as file:
        program = _compression(file.read(8))
    if not program:
        yield path
        return
    if shutil.which(program) is None:
        raise errors.BundleError(
            f"{path} is compressed with {program}, which is not installed on this computer",
            hint=f"install the package {'xz-utils' if program == 'xz' else program}",
        )
    with tempfile.NamedTemporaryFile(prefix="kubeforge-", suffix=".tar", dir=_temporary()) as plain:
        done = subprocess.run([program, "-dc", str(path)], stdout=plain, stderr=subprocess.PIPE, check=False)
        if done.returncode:
            raise ValueError((done.stderr.decode(errors="replace").strip().splitlines() or ["damaged"])[-1])
        yield Path(plain.name)


def _temporary() -> str:
    """Return a temporary directory large enough for images. `/tmp` may be in memory."""
    return os.environ.get("TMPDIR") or "/var/tmp"
