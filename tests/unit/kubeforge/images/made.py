"""Builds image archives: Docker's with a directory per layer, and OCI's for two architectures."""

import gzip
import hashlib
import io
import json
import tarfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

INDEX = "application/vnd.oci.image.index.v1+json"
MANIFEST = "application/vnd.oci.image.manifest.v1+json"
_CONFIG = "application/vnd.oci.image.config.v1+json"
_LAYER = "application/vnd.oci.image.layer.v1.tar+gzip"


def digest(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


def as_json(value: Any) -> bytes:
    return json.dumps(value).encode()


def layer(text: str) -> bytes:
    return tar({"etc/motd": text.encode()})


def tar(files: Mapping[str, bytes], links: Mapping[str, str] = {}) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, data in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(data)
            archive.addfile(entry, io.BytesIO(data))
        for name, target in links.items():
            entry = tarfile.TarInfo(name)
            entry.type, entry.linkname = tarfile.SYMTYPE, target
            archive.addfile(entry)
    return buffer.getvalue()


def config(layers: list[bytes], architecture: str = "amd64") -> bytes:
    diffs = [digest(layer_data) for layer_data in layers]
    return as_json(
        {"architecture": architecture, "os": "linux", "rootfs": {"type": "layers", "diff_ids": diffs}}
    )


def write_docker_archive(path: Path, *names: str, packed: bool = False, architecture: str = "amd64") -> Path:
    """An archive as Docker before 25 writes it: a repeated layer is a link the second time."""
    base, top = layer("base"), layer("top")
    data = config([base, top, base], architecture)
    stored = gzip.compress(top, mtime=0) if packed else top
    manifest = {
        "Config": "c0.json",
        "RepoTags": list(names) or None,
        "Layers": ["a/layer.tar", "b/layer.tar", "c/layer.tar"],
    }
    files = {
        "c0.json": data,
        "a/layer.tar": base,
        "b/layer.tar": stored,
        "manifest.json": as_json([manifest]),
    }
    path.write_bytes(tar(files, {"c/layer.tar": "../a/layer.tar"}))
    return path


def write_oci_archive(
    path: Path,
    annotations: Mapping[str, str],
    architectures: tuple[str, ...] = ("amd64", "arm64"),
    *,
    without: str = "",
) -> Path:
    """An index for several architectures, with one of them left out as `--platform` does."""
    blobs: list[bytes] = []
    children = []
    for architecture in architectures:
        uncompressed = layer(f"for {architecture}")
        data, packed = config([uncompressed], architecture), gzip.compress(uncompressed, mtime=0)
        manifest = as_json(
            {
                "schemaVersion": 2,
                "mediaType": MANIFEST,
                "config": {"mediaType": _CONFIG, "digest": digest(data), "size": len(data)},
                "layers": [{"mediaType": _LAYER, "digest": digest(packed), "size": len(packed)}],
            }
        )
        if architecture != without:
            blobs += [data, packed, manifest]
        platform = {"architecture": architecture, "os": "linux"}
        child = {"mediaType": MANIFEST, "digest": digest(manifest), "size": len(manifest)}
        children.append({**child, "platform": platform})
    index = as_json({"schemaVersion": 2, "mediaType": INDEX, "manifests": children})
    top = {"mediaType": INDEX, "digest": digest(index), "size": len(index), "annotations": dict(annotations)}
    files = {f"blobs/sha256/{digest(blob)[7:]}": blob for blob in [*blobs, index]}
    files |= {"oci-layout": b'{"imageLayoutVersion":"1.0.0"}', "index.json": as_json({"manifests": [top]})}
    path.write_bytes(tar(files))
    return path
