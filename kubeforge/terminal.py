"""Escapes text for display, because much of it comes from machines and from the cluster's users.

All output passes through `escape`: the progress reporters, the dashboard, and `cli/output.py` for the rest.
"""

import re

from kubeforge import vault_values

_UNSAFE = re.compile(
    r"[\x00-\x08\x0b-\x1f\x7f-\x9f"  # control characters, except tab and line feed
    r"\u061c\u200e\u200f\u202a-\u202e\u2066-\u2069"  # bidirectional marks, overrides and isolates
    r"\u2028\u2029"  # line and paragraph separators
    r"\ud800-\udfff]"  # surrogates, which cannot be encoded
)


def escape(text: str) -> str:
    """Hide the values from Ansible vaults, and escape control characters."""
    return escape_controls(vault_values.hide(text))


def escape_controls(text: str) -> str:
    """Replace the characters that control a terminal or reorder text with JSON's escape sequences.

    A JSON document keeps its meaning, and escaping twice changes nothing.
    """
    return _UNSAFE.sub(lambda match: f"\\u{ord(match[0]):04x}", text.replace("\r\n", "\n"))


def escape_json_values(document: str) -> str:
    """Make the escape sequences part of a JSON document's strings, so that whoever displays them is safe."""
    return _UNSAFE.sub(lambda match: f"\\\\u{ord(match[0]):04x}", document)


def escape_line(text: str) -> str:
    """Like `escape`, for text that must stay on one line."""
    return escape(text).replace("\n", "\\n")
