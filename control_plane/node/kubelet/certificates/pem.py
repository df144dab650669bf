"""PEM blocks without the library for certificates, which would stay in the kubelet's memory.

Source: RFC 7468, encoding/pem.
"""

from __future__ import annotations

import base64
import binascii
import re
import ssl
from collections.abc import Iterable
from typing import Final

_BLOCK: Final = re.compile(r"-----BEGIN ([^-\n]+)-----\r?\n([^-]*(?:-[^-]+){0,32})-----END \1-----")
_HEADER: Final = re.compile(r"^[^:\n]*:.*$", re.MULTILINE)


def contents(text: str) -> list[bytes]:
    """What is inside the blocks, without their headers; what stands between blocks is left out.

    Raises ValueError: a block is no Base64.
    """
    found = []
    for block in _BLOCK.finditer(text):
        try:
            found.append(base64.b64decode(_HEADER.sub("", block[2])))
        except binascii.Error as error:
            raise ValueError(f"PEM block {len(found)} cannot be read: {error}") from error
    return found


def certificates(found: Iterable[bytes]) -> str:
    """A CERTIFICATE block for each."""
    return "".join(map(ssl.DER_cert_to_PEM_cert, found))
