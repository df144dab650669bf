"""Warns about files in a volume whose paths are equal or nested.

Source: kubernetes/kubernetes pkg/api/pod/warnings.go (warningsForOverlappingVirtualPaths).
"""

from __future__ import annotations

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
        return _quoted(self.path) + (f" ({self.source})" if self.source else "")


def of_volume(volume: Object) -> Iterator[str]:
    """Yields the warnings for a volume that lists its files."""
    name = volume.get("name")
    for kind, field in (("configMap", "name"), ("secret", "secretName"), ("downwardAPI", "")):
        source = volume.get(kind)
        if source and source.get("items"):
            yield from _overlap_warnings(name, _title(kind, source.get(field)), _items(source))
    files: list[_File] = []
    for source in (volume.get("projected") or {}).get("sources") or ():
        if all(value is None for value in source.values()):
            yield f"volume {_quoted(name)} (Projected) has no sources provided"
        files += _projected(source)
    yield from _overlap_warnings(name, "Projected", files)


def _quoted(text: str | None) -> str:
    return json.dumps(text or "", ensure_ascii=False)


def _title(kind: str, name: str | None) -> str:
    title = kind[0].upper() + kind[1:]
    return title if kind == "downwardAPI" else f"{title} {_quoted(name)}"


def _file(path: str | None, source: str) -> _File:
    return _File((path or "").rstrip("/"), source)


def _items(source: Object, title: str = "") -> list[_File]:
    return [_file(item.get("path"), title) for item in source.get("items") or ()]


def _projected(source: Object) -> list[_File]:
    for kind in ("configMap", "secret", "downwardAPI"):
        if found := source.get(kind):
            return _items(found, _title(kind, found.get("name")))
    if found := source.get("serviceAccountToken"):
        return [_file(found.get("path"), "ServiceAccountToken")]
    if found := source.get("clusterTrustBundle"):
        title = _title("clusterTrustBundle", found.get("name") or found.get("signerName"))
        return [_file(found.get("path"), title)]
    found = source.get("podCertificate") or {}
    return [_file(found.get(field), f"PodCertificate {what}") for field, what in _CERTIFICATE_FILES.items()]


def _overlap_warnings(volume: str | None, title: str, files: Sequence[_File]) -> Iterator[str]:
    if len(files) > 1:
        for later, earlier in sorted(itertools.islice(_overlapping(files), _MAX_OVERLAPS)):
            pair = f"{files[later]} with {files[earlier]}"
            yield f"volume {_quoted(volume)} ({title}): overlapping paths: {pair}"


def _overlapping(files: Sequence[_File]) -> Iterator[tuple[int, int]]:
    """Yields overlapping index pairs, the later first. Sorting puts a path's children right after it."""
    above: list[tuple[str, int]] = []
    for path, number in sorted((f"{one.path}/", number) for number, one in enumerate(files) if one.path):
        while above and not path.startswith(above[-1][0]):
            above.pop()
        for _, other in above:
            yield max(number, other), min(number, other)
        above.append((path, number))
