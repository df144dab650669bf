"""The interfaces between the authentication filter and the authenticators.

Source: k8s.io/apiserver/pkg/authentication/authenticator.
"""

from collections.abc import Mapping, Sequence
from typing import Protocol

import msgspec

from control_plane.apiserver.request import UserInfo
from control_plane.lib.tls.peer_certificate import PeerCertificate as PeerCertificate


class Credentials(msgspec.Struct):
    """Everything in a request that may identify its sender, and its path. Header names are lower-case.

    ``repeated`` holds every value of the headers that came more than once (``headers`` has them joined).
    """

    certificate: PeerCertificate | None
    headers: Mapping[str, str]
    bearer_token: str = ""
    repeated: Mapping[str, Sequence[str]] = {}
    path: str = ""
    #: Audit annotations and client warnings, set by the authenticators.
    annotations: Mapping[str, str] | None = None
    warnings: Sequence[str] | None = None


class Authenticator(Protocol):
    """Identifies the user from a request's credentials."""

    async def authenticate(self, credentials: Credentials) -> UserInfo | None:
        """The identity, ``None`` when these credentials are not of this authenticator's kind.

        Raises:
            StatusError: 401, the credentials are of this kind but bad.
        """


class TokenAuthenticator(Protocol):
    """Identifies the user from a bearer token."""

    async def authenticate_token(self, token: str, audiences: tuple[str, ...]) -> TokenResult | None:
        """Returns the token's user, or None for another kind of token.

        Raises: StatusError 401 for a bad token of this kind.
        """


class TokenResult(msgspec.Struct, frozen=True):
    """An authenticated token's user and audiences, with audit annotations and client warnings."""

    user: UserInfo
    audiences: tuple[str, ...] = ()
    annotations: Mapping[str, str] = {}
    warnings: tuple[str, ...] = ()
