"""Warns about files in a volume whose paths are equal or nested.

Source: kubernetes/kubernetes pkg/api/pod/warnings.go (warningsForOverlappingVirtualPaths).
"""

import itertools
import json
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from control_plane.api.meta import Object

#: The maximum number of overlapping pairs to report for a volume.
_MAX_OVERLAPS = 100
_CERTIFICATE_FILES = {
    "certificateChainPath": "chain",
    "keyPath": "key",
    "credentialBundlePath": "credential bundle",
}


class _File(NamedTuple):
    """A file in a volume. ``source`` is only set in projected volumes."""

    path: str
    source: str = ""

    def __str__(self) -> str:
        return _quote(self.path) + (f" ({self.source})" if self.source else "")


def volume_path_warnings(volume: Object) -> Iterator[str]:
    """Yields the warnings for a volume that lists its files."""
    name = volume.get("name")
    for volume_type, field in (("configMap", "name"), ("secret", "secretName"), ("downwardAPI", "")):
        source = volume.get(volume_type)
        if source and source.get("items"):
            yield from _overlap_warnings(
                name, _source_description(volume_type, source.get(field)), _item_files(source)
            )
    files: list[_File] = []
    for source in (volume.get("projected") or {}).get("sources") or ():
        if all(value is None for value in source.values()):
            yield f"volume {_quote(name)} (Projected) has no sources provided"
        files += _projected_files(source)
    yield from _overlap_warnings(name, "Projected", files)


def _quote(text: str | None) -> str:
    return json.dumps(text or "", ensure_ascii=False)


def _source_description(volume_type: str, name: str | None) -> str:
    title = volume_type[0].upper() + volume_type[1:]
    return title if volume_type == "downwardAPI" else f"{title} {_quote(name)}"


def _volume_file(path: str | None, source: str) -> _File:
    return _File((path or "").rstrip("/"), source)


def _item_files(source: Object, title: str = "") -> list[_File]:
    return [_volume_file(item.get("path"), title) for item in source.get("items") or ()]


def _projected_files(source: Object) -> list[_File]:
    for source_type in ("configMap", "secret", "downwardAPI"):
        if projection := source.get(source_type):
            return _item_files(projection, _source_description(source_type, projection.get("name")))
    if projection := source.get("serviceAccountToken"):
        return [_volume_file(projection.get("path"), "ServiceAccountToken")]
    if projection := source.get("clusterTrustBundle"):
        title = _source_description(
            "clusterTrustBundle", projection.get("name") or projection.get("signerName")
        )
        return [_volume_file(projection.get("path"), title)]
    projection = source.get("podCertificate") or {}
    return [
        _volume_file(projection.get(field), f"PodCertificate {description}")
        for field, description in _CERTIFICATE_FILES.items()
    ]


def _overlap_warnings(volume: str | None, title: str, files: Sequence[_File]) -> Iterator[str]:
    if len(files) > 1:
        for later_index, earlier_index in sorted(itertools.islice(_overlapping_pairs(files), _MAX_OVERLAPS)):
            pair = f"{files[later_index]} with {files[earlier_index]}"
            yield f"volume {_quote(volume)} ({title}): overlapping paths: {pair}"


def _overlapping_pairs(files: Sequence[_File]) -> Iterator[tuple[int, int]]:
    """Yields overlapping index pairs, the later first. Sorting puts a path's children right after it."""
    ancestors: list[tuple[str, int]] = []
    for path, number in sorted((f"{file.path}/", number) for number, file in enumerate(files) if file.path):
        while ancestors and not path.startswith(ancestors[-1][0]):
            ancestors.pop()
        for _, ancestor in ancestors:
            yield max(number, ancestor), min(number, ancestor)
        ancestors.append((path, number))
