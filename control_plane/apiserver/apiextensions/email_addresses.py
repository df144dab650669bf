"""Recognizes what the format ``email`` accepts: one address of RFC 5322, with or without a display name.

Source: Go's net/mail (ParseAddress).
"""

import re
from typing import Final

from control_plane.api import validation_names

_ATOM: Final = r'[^\x00- \x7f()<>\[\]:;@\\,".]'
_DOT_ATOM: Final = rf"(?>{_ATOM}++(?:\.{_ATOM}++)*)"
_QUOTED_CHARACTER: Final = r'(?:[^\x00-\x08\n-\x1f\x7f"\\]|\\[^\x00-\x08\n-\x1f\x7f])'
_SPACE: Final = r"[ \t]*+"
#: Comments can be nested without a limit. Three levels are recognized.
_COMMENT: Final = r"\((?>(?:[^()\\]|\\.|%s)*)\)"
_COMMENTS: Final = rf"{_SPACE}(?>(?:{_COMMENT % (_COMMENT % (_COMMENT % '(?!)'))}{_SPACE})*)"
_PHRASE: Final = rf'{_SPACE}(?>(?:(?>(?:{_ATOM}|\.)+|"{_QUOTED_CHARACTER}*"){_COMMENTS})+)'
_ADDRESS: Final = rf'{_SPACE}(?>{_DOT_ATOM}|"{_QUOTED_CHARACTER}+")@{_SPACE}(?:{_DOT_ATOM}|\[([^\]]*+)\])'
_MAILBOX: Final = rf"(?:{_ADDRESS}|(?:{_PHRASE}|{_SPACE})<{_ADDRESS}>){_COMMENTS}"
#: A group with exactly one member counts too.
_EMAIL: Final = re.compile(rf"{_MAILBOX}|{_PHRASE}:{_MAILBOX};{_COMMENTS}", re.DOTALL)
#: Matching takes over 100 bytes of memory for each character. SMTP limits an address to 254.
_MAX_LENGTH: Final = 65_536


def is_email(text: str) -> bool:
    match = _EMAIL.fullmatch(text) if len(text) <= _MAX_LENGTH else None
    return match is not None and all(
        literal is None or validation_names.parse_ip(literal) is not None for literal in match.groups()
    )
