"""Encodes and decodes the continue tokens of paginated lists, and reports expired ones.

Source: k8s.io/apiserver/pkg/storage (continue.go, selection_predicate.go), apimachinery
pkg/apis/meta/internalversion/validation, KEP-365 (chunked lists), KEP-3157 (watch-list).
"""

import base64
import binascii

import msgspec

from control_plane.api import errors, jsontext
from control_plane.api.errors import StatusError
from control_plane.api.meta import Object

INCONSISTENT = -1

_TOO_OLD = (
    "The provided continue parameter is too old to display a consistent list result. You can start a new "
    "list without the continue parameter, or use the continue token in this response to retrieve the "
    "remainder of the results. Continuing with the provided token results in an inconsistent list - objects "
    "that were created, modified, or deleted between the time the first chunk was returned and now may "
    "show up in the list."
)
_TOO_OLD_REVISION = "The resourceVersion for the provided list is too old."


class ContinueToken(msgspec.Struct, frozen=True):
    """The next page's key, relative to the list's prefix, and its revision, or -1 for the latest."""

    rv: int = 0
    v: str = ""
    start: str = ""


class ContinueExpired(StatusError):
    """410 whose ``metadata.continue`` lets the client go on with an inconsistent list."""

    def __init__(self, token: str) -> None:
        super().__init__(410, "Expired", _TOO_OLD)
        self.token = token

    @property
    def status(self) -> Object:
        return {**super().status, "metadata": {"continue": self.token}}


def encode_token(start_key: str, key_prefix: str, revision: int) -> str:
    """A token for the key at which the next page starts.

    The version comes first in the text, as upstream's struct has it.
    """
    start = start_key.removeprefix(key_prefix)
    text = msgspec.json.encode({"v": "meta.k8s.io/v1", "rv": revision, "start": start})
    return base64.urlsafe_b64encode(text).rstrip(b"=").decode()


def decode_token(token: str, key_prefix: str) -> tuple[str, int]:
    """The key to start at, and the revision to read (-1: newest).

    Raises:
        StatusError: 400 for a malformed token.
    """
    raw = b""
    try:
        raw = base64.b64decode(token, b"-_", padded=False, ignorechars=b"")
        decoded_token = msgspec.json.decode(raw, type=ContinueToken)
    except (binascii.Error, ValueError, msgspec.DecodeError) as error:
        reason = jsontext.syntax_error(raw) if raw else error
        raise errors.bad_request(
            f"invalid continue token: continue key is not valid: {reason or error}"
        ) from error
    if decoded_token.v != "meta.k8s.io/v1":
        raise errors.bad_request(
            "invalid continue token: continue key is not valid: server does not recognize this encoded "
            f"version {decoded_token.v}"
        )
    if decoded_token.rv == 0:
        raise errors.bad_request(
            "invalid continue token: continue key is not valid: incorrect encoded start resourceVersion "
            "(version meta.k8s.io/v1)"
        )
    if not decoded_token.start:
        raise errors.bad_request(
            "invalid continue token: continue key is not valid: encoded start key empty "
            "(version meta.k8s.io/v1)"
        )
    start = decoded_token.start if decoded_token.start.startswith("/") else "/" + decoded_token.start
    if not {"", ".", ".."}.isdisjoint(start[1:].split("/")):
        raise errors.bad_request(f"invalid continue token: continue key is not valid: {decoded_token.start}")
    return key_prefix + start[1:], decoded_token.rv


def expired_error(token_key: str, key_prefix: str, continued: bool) -> StatusError:
    """Builds the 410 error for a list whose revision has been compacted."""
    if not continued:
        return errors.resource_expired(_TOO_OLD_REVISION)
    return ContinueExpired(encode_token(token_key, key_prefix, INCONSISTENT))
