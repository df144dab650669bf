"""Reads and writes PEM blocks without loading the cryptography library, to save memory.

Source: RFC 7468, encoding/pem.
"""

import base64
import re
import ssl
from collections.abc import Iterable
from typing import Final

_BLOCK: Final = re.compile(r"-----BEGIN ([^-\n]+)-----\r?\n([^-]*(?:-[^-]+){0,32})-----END \1-----")
_HEADER: Final = re.compile(r"^[^:\n]*:.*$", re.MULTILINE)


def decode_blocks(text: str) -> list[bytes]:
    """Decodes all PEM blocks, ignoring headers and the text between blocks.

    Raises: ValueError for invalid Base64.
    """
    blocks = []
    for block in _BLOCK.finditer(text):
        try:
            blocks.append(base64.b64decode(_HEADER.sub("", block[2])))
        except ValueError as error:
            raise ValueError(f"PEM block {len(blocks)} cannot be read: {error}") from error
    return blocks


def encode_certificates(der_certificates: Iterable[bytes]) -> str:
    """Encodes DER certificates as PEM."""
    return "".join(map(ssl.DER_cert_to_PEM_cert, der_certificates))
