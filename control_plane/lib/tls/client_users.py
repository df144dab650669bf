"""Turns a connection's client certificate into a user. Every component authenticates with these functions.

Importing this module does not load ``cryptography``. A component loads it with its first client certificate.

Source: k8s.io/apiserver/pkg/authentication/request/x509 (CommonNameUserConversion), request/headerrequest.
"""

import functools
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from urllib.parse import unquote

import msgspec

from control_plane.api import errors, memo, node_credentials
from control_plane.api.user_info import UserInfo
from control_plane.lib.tls.peer_certificate import PeerCertificate
lazy from control_plane.lib.tls.chain_verification import CertificateAuthorities, ClientCertificate

CREDENTIAL_ID = "authentication.kubernetes.io/credential-id"
#: As many as ``chain_verification`` keeps.
_CACHED_USERS = 32_768
_MALFORMED_ESCAPE = re.compile(r"%(?![0-9a-fA-F]{2})")


def certificate_user(
    peer: PeerCertificate,
    cas: CertificateAuthorities,
    observe_expiry: Callable[[float], None] | None = None,
    check_revocation: Callable[[UserInfo, float], None] | None = None,
) -> UserInfo | None:
    """Returns the certificate's user, or None if it has no common name. Call this for every request.

    The common name is the user, and the organizations are its groups. ``observe_expiry`` gets the POSIX time
    at which a valid certificate expires, and ``check_revocation`` the one at which it was issued.

    Raises: StatusError 401 if the certificate is not valid now.
    """
    try:
        certificate = cas.verify(peer)
    except ValueError as error:
        raise errors.unauthorized(f"verifying certificate failed: {error}") from error
    if observe_expiry is not None:
        observe_expiry(certificate.expires)
    if not certificate.common_name:
        return None
    user = _user_from_certificate(certificate)
    if check_revocation is not None:
        check_revocation(user, certificate.starts + node_credentials.BACKDATE_SECONDS)
    return user


@memo.register_cache
@functools.lru_cache(_CACHED_USERS)
def _user_from_certificate(certificate: ClientCertificate) -> UserInfo:
    user_extra = {CREDENTIAL_ID: (f"X509SHA256={certificate.sha256}",)}
    return UserInfo(certificate.common_name, certificate.uid, certificate.organizations, user_extra)


class RequestHeaders(msgspec.Struct, frozen=True, kw_only=True):
    """The lower-case header names. If ``allowed_names`` is empty, any certificate of the CA is allowed."""

    allowed_names: tuple[str, ...] = ()
    username: tuple[str, ...] = ("x-remote-user",)
    uid: tuple[str, ...] = ("x-remote-uid",)
    group: tuple[str, ...] = ("x-remote-group",)
    extra_prefix: tuple[str, ...] = ("x-remote-extra-",)


def proxied_user(
    peer: PeerCertificate,
    cas: CertificateAuthorities,
    names: RequestHeaders,
    headers: Mapping[str, str],
    repeated: Mapping[str, Sequence[str]],
) -> UserInfo | None:
    """Returns the user that a front proxy names, or None if there is none or the client is no front proxy.

    Header names are lower-case. ``repeated`` has all values of the headers that came more than once.

    Raises: StatusError 401 for a proxy whose name is not allowed.
    """
    if not any(map(headers.get, names.username)):
        return None

    def header_values(key: str) -> Sequence[str]:
        return (repeated.get(key) or (headers[key],)) if key in headers else ()

    def first_header_value(keys: Iterable[str]) -> str:
        return next((value for key in keys for value in header_values(key)[:1] if value), "")

    name = first_header_value(names.username)
    if not name:
        return None
    try:
        certificate = cas.verify(peer)
    except ValueError:
        # Any client can send these headers, so they are ignored unless it is the proxy.
        return None
    if names.allowed_names and certificate.common_name not in names.allowed_names:
        raise errors.unauthorized(
            f"x509: subject with cn={certificate.common_name} is not in the allowed list"
        )
    groups = tuple(value for key in names.group for value in header_values(key) if value)
    return UserInfo(
        name,
        first_header_value(names.uid),
        groups,
        extra_from_headers(headers, names.extra_prefix, header_values),
    )


def extra_from_headers(
    headers: Iterable[str], prefixes: Iterable[str], values: Callable[[str], Sequence[str]]
) -> dict[str, tuple[str, ...]]:
    """Collects a user's extra fields from the headers whose lower-case names have one of the prefixes."""
    user_extra: dict[str, list[str]] = {}
    for prefix in prefixes:
        for header in headers:
            if header.startswith(prefix):
                user_extra.setdefault(_unescape_extra_key(header[len(prefix) :]), []).extend(values(header))
    return {key: tuple(extra_values) for key, extra_values in user_extra.items()}


def _unescape_extra_key(key: str) -> str:
    """Decodes a percent-encoded key. A key that cannot be decoded is used as it is."""
    try:
        return key if _MALFORMED_ESCAPE.search(key) else unquote(key, errors="strict")
    except UnicodeDecodeError:
        return key
