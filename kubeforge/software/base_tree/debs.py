"""Debian's formats: control stanzas, versions and .deb files. Source: deb822(5), deb-version(7), deb(5)."""

import io
import itertools
import re
import tarfile
from collections.abc import Iterator

_FIELD = re.compile(r"^([\w-]+): *(.*(?:\n .*)*)", re.MULTILINE)
_AR_SIGNATURE_BYTES, _AR_HEADER_BYTES = 8, 60


def parse_stanza(text: str) -> dict[str, str]:
    return dict(_FIELD.findall(text))


def _comparable_parts(text: str) -> Iterator[int]:
    for other, digits in re.findall(r"([^0-9]*)([0-9]*)", text):
        yield from (-1 if char == "~" else ord(char) + (0 if char.isalpha() else 256) for char in other)
        yield from (0, int(digits or 0))


def _split_version(version: str) -> tuple[str, str, str]:
    epoch, rest = version.split(":", 1) if ":" in version else ("0", version)
    upstream, revision = rest.rsplit("-", 1) if "-" in rest else (rest, "0")
    return epoch, upstream, revision


def is_newer(version: str, other: str) -> bool:
    for first, second in zip(_split_version(version), _split_version(other), strict=True):
        for mine, theirs in itertools.zip_longest(
            _comparable_parts(first), _comparable_parts(second), fillvalue=0
        ):
            if mine != theirs:
                return mine > theirs
    return False


def open_files(content: bytes) -> tarfile.TarFile:
    """Return the archive of a package's files. Raises: ValueError, tarfile.TarError."""
    offset = _AR_SIGNATURE_BYTES
    while header := content[offset : offset + _AR_HEADER_BYTES]:
        start, size = offset + _AR_HEADER_BYTES, int(header[48:58])
        if header.startswith(b"data.tar"):
            return tarfile.open(fileobj=io.BytesIO(content[start : start + size]))
        offset = start + abs(size) + size % 2
    raise ValueError("it is not a Debian package")
