"""Writes container images as OCI image tars, without any container tool; the same input gives the same bytes.

Source: opencontainers/image-spec (image-layout.md, config.md, manifest.md); containerd reads the name from
the annotation `io.containerd.image.name`.
"""

import gzip
import hashlib
import io
import json
import tarfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}


class File(msgspec.Struct, frozen=True, kw_only=True):
    """A layer entry: a file with `data`, a symbolic link to `link`, or otherwise a directory."""

    path: str
    data: bytes | None = None
    link: str = ""
    mode: int = 0o755


def build_layer(files: Sequence[File]) -> bytes:
    """Return a layer's uncompressed tar."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w", format=tarfile.PAX_FORMAT) as archive:
        for file in files:
            entry = tarfile.TarInfo(file.path)
            entry.mode = file.mode
            if file.link:
                entry.type = tarfile.SYMTYPE
                entry.linkname = file.link
            elif file.data is None:
                entry.type = tarfile.DIRTYPE
            else:
                entry.size = len(file.data)
            archive.addfile(entry, io.BytesIO(file.data) if file.data is not None else None)
    return buffer.getvalue()


def write_image(
    target: Path, *, name: str, arch: str, layers: Sequence[bytes], config: Mapping[str, Any]
) -> None:
    """Write the image `name` (with tag) as an OCI layout tar; `config` is the image's runtime
    configuration."""
    blobs: dict[str, bytes] = {}

    def add_blob(data: bytes, media_type: str) -> dict[str, Any]:
        checksum = hashlib.sha256(data).hexdigest()
        blobs[checksum] = data
        return {"mediaType": media_type, "digest": f"sha256:{checksum}", "size": len(data)}

    layer_descriptors = [
        add_blob(gzip.compress(data, mtime=0), "application/vnd.oci.image.layer.v1.tar+gzip")
        for data in layers
    ]
    image_config = {
        "architecture": ARCHITECTURES[arch],
        "os": "linux",
        "config": dict(config),
        "rootfs": {
            "type": "layers",
            "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}" for layer in layers],
        },
    }
    manifest = {
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": add_blob(_canonical_json(image_config), "application/vnd.oci.image.config.v1+json"),
        "layers": layer_descriptors,
    }
    descriptor = add_blob(_canonical_json(manifest), "application/vnd.oci.image.manifest.v1+json")
    descriptor["platform"] = {"architecture": ARCHITECTURES[arch], "os": "linux"}
    descriptor["annotations"] = {
        "io.containerd.image.name": name,
        "org.opencontainers.image.ref.name": name.rpartition(":")[2],
    }
    index = {
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.index.v1+json",
        "manifests": [descriptor],
    }
    files = [
        File(path="oci-layout", data=_canonical_json({"imageLayoutVersion": "1.0.0"}), mode=0o644),
        File(path="index.json", data=_canonical_json(index), mode=0o644),
        File(path="blobs"),
        File(path="blobs/sha256"),
        *(
            File(path=f"blobs/sha256/{checksum}", data=data, mode=0o644)
            for checksum, data in sorted(blobs.items())
        ),
    ]
    target.write_bytes(build_layer(files))


def _canonical_json(value: Any) -> bytes:
    return json.dumps(value, sort_keys=True, separators=(",", ":")).encode()
