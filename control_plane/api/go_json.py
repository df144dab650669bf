"""Escapes JSON the way Go's encoder does, where upstream compares the bytes.

Upstream's StatefulSet and DaemonSet controllers compare a ControllerRevision's data byte by byte. If a pod
template with `&&` came back unescaped, they would take it for a new template and replace every pod.
"""

from typing import Final

_ESCAPES: Final = tuple((char.encode(), b"\\u%04x" % ord(char)) for char in "<>&\u2028\u2029")


def escape_html(text: bytes) -> bytes:
    """Return the same JSON value. These characters can only occur inside strings."""
    # Searching for one byte is much faster than replacing, and most values have none of them.
    if 60 in text or 62 in text or 38 in text or 0xE2 in text:
        for character, escape in _ESCAPES:
            text = text.replace(character, escape)
    return text
