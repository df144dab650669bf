"""Writes OCI image archives as a stream, blob by blob: nothing has to fit into memory.

Source: opencontainers/image-spec, image-layout.md; containerd reads names from `io.containerd.image.name`.
"""

import json
import tarfile
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

NAME = "io.containerd.image.name"
REF_NAME = "org.opencontainers.image.ref.name"
MALFORMED = (ValueError, LookupError, TypeError, AttributeError, ArithmeticError, RecursionError)
"""What reading a manifest of the wrong shape can raise."""
INDEX_TYPE = "application/vnd.oci.image.index.v1+json"
_BLOCK = tarfile.BLOCKSIZE

type Descriptor = Mapping[str, Any]
"""An OCI descriptor: `digest`, `size`, `mediaType`, and optionally `platform` and `annotations`."""


def with_image_name(descriptor: Descriptor, name: str) -> Descriptor:
    """Return the index entry that gives an image this name."""
    tag = "" if "@" in name else name.rpartition(":")[2]
    annotations = {NAME: name} | ({REF_NAME: tag} if tag else {})
    fields = {key: value for key, value in descriptor.items() if key != "annotations"}
    return {**fields, "annotations": annotations}


def oci_metadata_tar_entries(images: Iterable[Descriptor]) -> Iterator[bytes]:
    """Yield the archive's own files; blobs may come before or after them."""
    index = {"schemaVersion": 2, "mediaType": INDEX_TYPE, "manifests": list(images)}
    for name, value in (("oci-layout", {"imageLayoutVersion": "1.0.0"}), ("index.json", index)):
        data = json.dumps(value, sort_keys=True, separators=(",", ":")).encode()
        yield from tar_entry(name, len(data), [data])


def blob_tar_entry(digest: str, size: int, chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield one blob's entry."""
    return tar_entry(f"blobs/{digest.replace(':', '/')}", size, chunks)


def tar_entry(name: str, size: int, chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield a file's tar header, content and padding."""
    info = tarfile.TarInfo(name)
    info.size, info.mode = size, 0o644
    yield info.tobuf(tarfile.GNU_FORMAT)
    yield from chunks
    if remainder := size % _BLOCK:
        yield bytes(_BLOCK - remainder)


MANIFEST_TYPE = "application/vnd.oci.image.manifest.v1+json"
END_OF_ARCHIVE = bytes(2 * _BLOCK)
"""Ends every archive."""
