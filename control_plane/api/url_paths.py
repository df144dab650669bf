"""Builds the paths of API requests, so that no name can change which endpoint a request reaches.

Many names come from other users' objects, such as those of owner references, and are not validated there.

Source: k8s.io/client-go/rest/request.go (Name, Namespace, SubResource), net/url (the escaping of paths).
"""

import json
import re
from urllib.parse import quote

from control_plane.api.errors import StatusError

_is_plain = re.compile(r"[A-Za-z0-9][A-Za-z0-9._:-]*").fullmatch
_UNESCAPED = "$&+,:;=@*"
_SHOWN_CHARS = 256


class InvalidPath(StatusError):
    """A request was not sent, because no object can have one of its names. It is not a NotFound error."""

    def __init__(self, message: str) -> None:
        super().__init__(400, "BadRequest", message)


def segment(text: str, what: str) -> str:
    """Returns one escaped path segment. ``what`` names it in the error.

    Raises: InvalidPath.
    """
    if _is_plain(text):
        return text
    if not text:
        raise InvalidPath(f"{what} may not be empty")
    problems = [f"may not contain '{character}'" for character in "/%" if character in text]
    if text in (".", ".."):
        problems = [f"may not be '{text}'"]
    if problems:
        raise InvalidPath(f"invalid {what} {json.dumps(text[:_SHOWN_CHARS])}: [{' '.join(problems)}]")
    return quote(text, safe=_UNESCAPED, errors="surrogatepass")


def group(name: str) -> str:
    """Returns the path of an API group's discovery document. Raises: InvalidPath."""
    return f"/apis/{segment(name, 'API group')}"


def group_version(group_name: str, version: str) -> str:
    """Returns the path of a group version's discovery document and resources. Raises: InvalidPath."""
    return f"{group(group_name) if group_name else '/api'}/{segment(version, 'API version')}"


def api_version(text: str) -> str:
    """Like ``group_version``, for an ``apiVersion`` such as ``apps/v1``. Raises: InvalidPath."""
    group_name, _, version = text.rpartition("/")
    return group_version(group_name, version)
