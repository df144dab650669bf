"""Authenticates users that a front proxy, such as the aggregation layer, names in headers.

The headers stay in the request, and the caller must remove them.

Source: k8s.io/apiserver/pkg/authentication/request/headerrequest/requestheader.go.
"""

from __future__ import annotations

from urllib.parse import unquote

import msgspec

from control_plane.api import errors
from control_plane.apiserver import request
from control_plane.apiserver.authentication import chain_verification, interface


class RequestHeaders(msgspec.Struct, frozen=True, kw_only=True):
    """The lower-case header names. If ``allowed_names`` is empty, any certificate of the CA is allowed."""

    allowed_names: tuple[str, ...] = ()
    username: tuple[str, ...] = ("x-remote-user",)
    uid: tuple[str, ...] = ("x-remote-uid",)
    group: tuple[str, ...] = ("x-remote-group",)
    extra_prefix: tuple[str, ...] = ("x-remote-extra-",)


class RequestHeaderAuthenticator:
    """Trusts the headers if the client certificate is from the front-proxy CA and has an allowed name."""

    def __init__(
        self, authorities: chain_verification.CertificateAuthorities, headers: RequestHeaders
    ) -> None:
        self._authorities = authorities
        self._headers = headers

    async def authenticate(self, credentials: interface.Credentials) -> request.UserInfo | None:
        presented = credentials.certificate
        if presented is None:
            return None
        headers = credentials.headers
        name = next((headers[key] for key in self._headers.username if headers.get(key)), "")
        if not name:
            return None
        try:
            certificate = self._authorities.verify(presented)
        except ValueError:
            # Any client can send these headers, so they are ignored unless it is the proxy.
            return None
        if self._headers.allowed_names and certificate.common_name not in self._headers.allowed_names:
            raise errors.unauthorized(
                f"x509: subject with cn={certificate.common_name} is not in the allowed list"
            )
        uid = next((headers[key] for key in self._headers.uid if headers.get(key)), "")
        groups = [value for key in self._headers.group for value in _values(credentials, key)]
        return request.UserInfo(name, uid, tuple(groups), self._extra(credentials))

    def _extra(self, credentials: interface.Credentials) -> dict[str, tuple[str, ...]]:
        extra: dict[str, tuple[str, ...]] = {}
        for key in credentials.headers:
            for prefix in self._headers.extra_prefix:
                if key.startswith(prefix):
                    extra[unquote(key[len(prefix) :])] = _values(credentials, key)
        return extra


def _values(credentials: interface.Credentials, key: str) -> tuple[str, ...]:
    repeated = credentials.repeated.get(key)
    if repeated is not None:
        return tuple(repeated)
    return (credentials.headers[key],) if key in credentials.headers else ()
