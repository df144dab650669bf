"""Delegates a component's authentication and authorization to the API server.

Client certificates are verified as in the API server, TokenReviews check bearer tokens, and
SubjectAccessReviews check permissions. As upstream, results are cached: tokens for 10 s, allowed requests for
5 min and denied ones for 30 s.

Source: k8s.io/apiserver/pkg/server/options (authentication.go, authorization.go).
"""

import asyncio
import hashlib
import logging
import ssl
from collections import OrderedDict
from collections.abc import Mapping
from typing import Any, Protocol

import msgspec

from control_plane.api.errors import StatusError, forbidden, unauthorized
from control_plane.api.meta import Object
from control_plane.api.resources import SUBJECT_ACCESS_REVIEWS, TOKEN_REVIEWS, GroupVersionResource
from control_plane.api.user_info import UserInfo
from control_plane.client.rest import Client, Unavailable
from control_plane.component_base import client_ca
from control_plane.component_base.rejection_log import RejectionLog
from control_plane.lib.clock import Clock, RealClock
from control_plane.lib.tls import client_users
from control_plane.lib.tls.peer_certificate import presented_certificate

log = logging.getLogger(__name__)

_REVIEW_SECONDS = 10.0
_TOKEN_TTL = 10.0
_ALLOWED_TTL = 300.0
_DENIED_TTL = 30.0
_CACHE_SIZE = 4096


class AuthorizationError(StatusError):
    """The API server could not be asked, so the request is neither allowed nor forbidden."""

    def __init__(self, message: str) -> None:
        super().__init__(500, "InternalError", message)


#: The user who sent a request.
Caller = UserInfo

ANONYMOUS = Caller("system:anonymous", groups=("system:unauthenticated",))


class FrontProxyCallers(Protocol):
    """The interface of ``front_proxy.FrontProxy``, declared here to avoid importing ``cryptography``."""

    def caller_from_headers(
        self, peer: ssl.SSLObject | None, headers: Mapping[str, str]
    ) -> Caller | None: ...

    def is_front_proxy_only_certificate(self, peer: ssl.SSLObject | None) -> bool: ...


class _Cache:
    """A bounded map whose entries expire."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._entries: OrderedDict[object, tuple[float, Any]] = OrderedDict()

    def get(self, key: object) -> Any:
        entry = self._entries.get(key)
        if entry is None or entry[0] < self._clock.monotonic():
            return None
        return entry[1]

    def put(self, key: object, value: object, ttl: float) -> None:
        self._entries[key] = (self._clock.monotonic() + ttl, value)
        self._entries.move_to_end(key)
        if len(self._entries) > _CACHE_SIZE:
            self._entries.popitem(last=False)


def with_authenticated_group(user: UserInfo) -> Caller:
    """Adds the group that every authenticated user has."""
    if "system:authenticated" in user.groups:
        return user
    return msgspec.structs.replace(user, groups=(*user.groups, "system:authenticated"))


def caller_of_certificate(peer: ssl.SSLObject | None) -> Caller | None:
    """Returns the user of the connection's client certificate, or None if it names none.

    Raises: StatusError 401 if the certificate is not valid now.
    """
    if peer is None or (certificate := presented_certificate(peer)) is None:
        return None
    cas = client_ca.client_cas_for_connection(peer)
    if cas is None:
        raise unauthorized()
    try:
        user = client_users.certificate_user(certificate, cas)
    except StatusError as error:
        raise unauthorized() from error  # The reason is not for the client.
    return with_authenticated_group(user) if user is not None else None


class DelegatedAuth:
    """Authenticates and authorizes the requests to one component.

    ``client`` sends TokenReviews, and also SubjectAccessReviews unless there is an ``authorizer``.
    ``anonymous`` lets unauthenticated requests proceed to authorization. ``front_proxy`` enables request
    header authentication. The cache TTLs are in seconds.
    """

    def __init__(
        self,
        client: Client,
        *,
        anonymous: bool = True,
        clock: Clock | None = None,
        authorizer: Client | None = None,
        front_proxy: FrontProxyCallers | None = None,
        token_ttl: float = _TOKEN_TTL,
        allowed_ttl: float = _ALLOWED_TTL,
        denied_ttl: float = _DENIED_TTL,
    ) -> None:
        self._client = client
        self._authorization_client = authorizer or client
        self._front_proxy = front_proxy
        self._allow_anonymous = anonymous
        self._token_ttl = token_ttl
        self._decision_ttls = denied_ttl, allowed_ttl
        clock = clock or RealClock()
        self._token_review_cache = _Cache(clock)
        self._access_review_cache = _Cache(clock)
        self._rejections = RejectionLog()

    async def authenticate(self, peer: ssl.SSLObject | None, headers: Mapping[str, str]) -> Caller:
        """Identifies the caller by front proxy headers, client certificate or bearer token.

        Raises: ``StatusError`` 401.
        """
        proxy = self._front_proxy
        caller = proxy.caller_from_headers(peer, headers) if proxy is not None else None
        scheme, _, token = headers.get("Authorization", "").partition(" ")
        has_token = scheme.lower() == "bearer" and bool(token)
        if caller is None and not (proxy is not None and proxy.is_front_proxy_only_certificate(peer)):
            try:
                caller = caller_of_certificate(peer)
            except StatusError as error:
                # As upstream, a token is still tried, but the request never becomes anonymous.
                if not has_token:
                    self._rejections.record(str(error.__cause__ or "there is no client CA"))
                    raise
        if caller is not None:
            return caller
        if has_token:
            return await self._review_token(token.strip())
        if self._allow_anonymous:
            return ANONYMOUS
        raise unauthorized()

    async def _review_token(self, token: str) -> Caller:
        key = _hash_cache_key(token.encode(errors="replace"))
        cached_review = self._token_review_cache.get(key)
        if cached_review is not None:
            return cached_review  # type: ignore[no-any-return]
        review = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token}}
        status = await _create_review(self._client, TOKEN_REVIEWS, review)
        if status is None:
            raise unauthorized()
        if not status.get("authenticated"):
            self._rejections.record(str(status.get("error") or "invalid bearer token"), token=token)
            raise unauthorized()
        user = status.get("user") or {}
        caller = Caller(
            str(user.get("username") or ""),
            str(user.get("uid") or ""),
            tuple(user.get("groups") or ()),
            {name: tuple(values or ()) for name, values in (user.get("extra") or {}).items()},
        )
        self._token_review_cache.put(key, caller, self._token_ttl)
        return caller

    async def authorize(self, caller: Caller, attributes: Object) -> None:
        """Checks the caller's permission for ``resourceAttributes`` or ``nonResourceAttributes``.

        Raises: StatusError 403, or AuthorizationError if the API server is unavailable and no decision is
        cached.
        """
        if "system:masters" in caller.groups:
            return
        key = _hash_cache_key(msgspec.json.encode((caller, attributes)))
        decision: tuple[bool, str] | None = self._access_review_cache.get(key)
        if decision is None:
            spec = {"user": caller.name, "uid": caller.uid, "groups": list(caller.groups), **attributes}
            if caller.extra:
                spec["extra"] = {name: list(values) for name, values in caller.extra.items()}
            review = {"apiVersion": "authorization.k8s.io/v1", "kind": "SubjectAccessReview", "spec": spec}
            status = await _create_review(self._authorization_client, SUBJECT_ACCESS_REVIEWS, review)
            if status is None:
                raise AuthorizationError(
                    f"Authorization error (user={caller.name}): cannot reach the API server"
                )
            decision = bool(status.get("allowed")), str(status.get("reason") or "")
            self._access_review_cache.put(key, decision, self._decision_ttls[decision[0]])
        if not decision[0]:
            raise _forbidden_error(caller, attributes)


def _hash_cache_key(data: bytes) -> bytes:
    """A cache key whose size the client does not choose."""
    return hashlib.sha256(data).digest()


async def _create_review(client: Client, resource: GroupVersionResource, review: Object) -> Object | None:
    """The status of a review; None, and a log line, if the API server gives none."""
    try:
        async with asyncio.timeout(_REVIEW_SECONDS):
            return (await client.create(resource, review)).get("status") or {}
    except (Unavailable, StatusError, TimeoutError) as error:
        log.warning("%s failed: %s", review["kind"], str(error) or f"no response in {_REVIEW_SECONDS:g} s")
        return None


def _forbidden_error(caller: Caller, attributes: Object) -> StatusError:
    path = attributes.get("nonResourceAttributes") or {}
    if path:
        return forbidden("", "", f'User "{caller.name}" cannot {path.get("verb")} path "{path.get("path")}"')
    resource_attributes = attributes.get("resourceAttributes") or {}
    resource = resource_attributes.get("resource", "")
    if resource_attributes.get("subresource"):
        resource = f"{resource}/{resource_attributes['subresource']}"
    text = f'User "{caller.name}" cannot {resource_attributes.get("verb")} resource "{resource}"'
    return forbidden(resource, str(resource_attributes.get("name") or ""), text)
