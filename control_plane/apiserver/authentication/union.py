"""Combines the authenticators: front-proxy headers, then client certificate, then bearer token.

The first success wins. A request without credentials is anonymous, and one with only invalid ones gets 401.

Source: k8s.io/apiserver/pkg/authentication/{request/union,group,request/anonymous,request/bearertoken}.
"""

import base64
from collections.abc import Awaitable, Callable, Mapping, Sequence

import msgspec

from control_plane.api import errors
from control_plane.apiserver import request
from control_plane.apiserver.authentication import interface

_WEBSOCKET_TOKEN = "base64url.bearer.authorization.k8s.io."


class UnionAuthenticator:
    """Tries each authenticator in order, for requests and for TokenReviews.

    ``anonymous`` allows requests without credentials, either everywhere or for a set of paths.
    """

    def __init__(
        self,
        authenticators: Sequence[interface.Authenticator],
        tokens: Sequence[interface.TokenAuthenticator],
        *,
        anonymous: bool | frozenset[str],
        api_audiences: tuple[str, ...],
        run: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        self._authenticators = tuple(authenticators)
        self._token_authenticators = tuple(tokens)
        self._anonymous_access = anonymous
        self._last_user_pair: tuple[request.UserInfo, request.UserInfo] | tuple[None, None] = None, None
        self.api_audiences = api_audiences
        #: An optional background task that runs for the server's lifetime.
        self.run = run

    async def authenticate(self, credentials: interface.Credentials) -> request.UserInfo | None:
        """Returns the user, or None if there are no credentials and anonymous access is not allowed.

        Raises: StatusError 401.
        """
        failures: list[errors.StatusError] = []
        for authenticator in self._authenticators:
            try:
                user = await authenticator.authenticate(credentials)
            except errors.StatusError as error:
                # A traceback would refer to this frame, and keep the connection in a reference cycle.
                failures.append(error.with_traceback(None))
                continue
            if user is not None:
                # Authenticators reuse their user objects, and consecutive requests often have the same user.
                if user is not self._last_user_pair[0]:
                    self._last_user_pair = user, with_authenticated_group(user)
                return self._last_user_pair[1]
        token = credentials.bearer_token
        if not token and "sec-websocket-protocol" in credentials.headers:
            try:
                token = websocket_token(credentials.headers)
            except errors.StatusError as error:
                failures.append(error.with_traceback(None))
        if token:
            try:
                result = await self.authenticate_token(token, ())
            except errors.StatusError as error:
                failures.append(error.with_traceback(None))
            else:
                if result is not None:
                    credentials.annotations = result.annotations
                    credentials.warnings = result.warnings
                    return result.user
                failures.append(errors.unauthorized("invalid bearer token"))
        if failures:
            raise errors.unauthorized() from failures[0]
        if not self._anonymous_access:
            return None
        if self._anonymous_access is not True and credentials.path not in self._anonymous_access:
            return None
        return request.UserInfo(request.ANONYMOUS, groups=(request.ALL_UNAUTHENTICATED,))

    async def authenticate_token(
        self, token: str, audiences: tuple[str, ...]
    ) -> interface.TokenResult | None:
        """Authenticates a token. ``audiences`` defaults to those of the API server.

        Raises: StatusError 401.
        """
        effective_audiences = audiences or self.api_audiences
        failure: errors.StatusError | None = None
        for authenticator in self._token_authenticators:
            try:
                result = await authenticator.authenticate_token(token, effective_audiences)
            except errors.StatusError as error:
                failure = failure or error
                continue
            if result is not None:
                user = with_authenticated_group(result.user)
                return result if user is result.user else msgspec.structs.replace(result, user=user)
        if failure is not None:
            try:
                raise failure
            finally:
                del failure  # Its traceback refers to this frame.
        return None


def with_authenticated_group(user: request.UserInfo) -> request.UserInfo:
    """Everybody but the anonymous user belongs to ``system:authenticated``."""
    groups = user.groups
    if (
        request.ALL_AUTHENTICATED in groups
        or request.ALL_UNAUTHENTICATED in groups
        or user.name == request.ANONYMOUS
    ):
        return user
    return request.UserInfo(user.name, user.uid, (*groups, request.ALL_AUTHENTICATED), user.extra)


def websocket_token(headers: Mapping[str, str]) -> str:
    """Extracts a bearer token from the WebSocket subprotocols, since browsers cannot set the header.

    Raises: StatusError 401 for a malformed token protocol.
    Source: k8s.io/apiserver/pkg/authentication/request/websocket/protocol.go.
    """
    if headers.get("upgrade", "").lower() != "websocket":
        return ""
    subprotocols = [protocol.strip() for protocol in headers.get("sec-websocket-protocol", "").split(",")]
    tokens = [protocol for protocol in subprotocols if protocol.startswith(_WEBSOCKET_TOKEN)]
    if not tokens:
        return ""
    if len(tokens) > 1:
        raise errors.unauthorized("multiple base64.bearer.authorization tokens specified")
    if len(subprotocols) == 1:
        raise errors.unauthorized("missing additional subprotocol")
    encoded_token = tokens[0].removeprefix(_WEBSOCKET_TOKEN)
    try:
        return base64.b64decode(encoded_token, b"-_", padded=False, ignorechars=b"").decode()
    except ValueError as error:
        raise errors.unauthorized(f"invalid base64.bearer.authorization token encoding: {error}") from error


def without_websocket_token(protocols: str) -> str:
    """Returns a ``Sec-WebSocket-Protocol`` header without the subprotocol that carries a token."""
    subprotocols = (protocol.strip() for protocol in protocols.split(","))
    return ", ".join(protocol for protocol in subprotocols if not protocol.startswith(_WEBSOCKET_TOKEN))
