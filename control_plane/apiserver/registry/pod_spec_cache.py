"""Remembers pod specs that passed a check, so that identical ones can skip it.

Pods from one template differ only in the random name of their token volume. Encoding a spec costs a tenth as
much as validating it.
"""

import re
from typing import Final

import msgspec

from control_plane.api import memo
from control_plane.api.meta import Object

_TOKEN_VOLUME: Final = re.compile("kube-api-access-[a-z0-9]{5}")
_MAX_ENTRIES: Final = 8192
_encode: Final = msgspec.json.Encoder().encode
_last_encoded: tuple[Object, bytes] = {}, b""


def spec_hash(spec: Object, *extra: object) -> int:
    """Hashes the spec and ``extra``, ignoring the name of the token volume."""
    global _last_encoded
    text = _encode(spec)
    volumes = spec.get("volumes")
    if volumes:
        name = volumes[-1].get("name") or ""
        if _TOKEN_VOLUME.fullmatch(name):
            # JSON has no raw control characters, so this cannot collide with other content.
            text = text.replace(name.encode(), b"\0")
    _last_encoded = spec, text
    return hash((text, *extra))


def reuse_spec_hash(spec: Object, *extra: object) -> int:
    """Like ``spec_hash``, but reuses the last encoding. The spec must not have changed since."""
    last_spec, text = _last_encoded
    return hash((text, *extra)) if last_spec is spec else spec_hash(spec, *extra)


class PassedSpecs:
    """The hashes of the specs that passed one check."""

    def __init__(self) -> None:
        self._spec_hashes: set[int] = set()
        memo.register_cache(self)

    def cache_clear(self) -> None:
        self._spec_hashes.clear()

    def __contains__(self, digest: int) -> bool:
        return digest in self._spec_hashes

    def add(self, found: int) -> None:
        if len(self._spec_hashes) >= _MAX_ENTRIES:
            self._spec_hashes.clear()
        self._spec_hashes.add(found)
