"""The authentication filter.

Source: k8s.io/apiserver/pkg/endpoints/filters/{authentication,metrics}.go.
"""

import time
from collections.abc import Iterable

from prometheus_client import Metric
from prometheus_client.core import UnknownMetricFamily

from control_plane.api import errors
from control_plane.apiserver.authentication import union
from control_plane.apiserver.authentication.interface import Authenticator, Credentials
from control_plane.apiserver.filters.auth_metrics import ResultMetrics
from control_plane.apiserver.filters.exchange import Exchange
from control_plane.component_base.rejection_log import RejectionLog

_PRIVATE_HEADERS = ("x-remote-user", "x-remote-uid", "x-remote-group", "x-remote-extra-")
#: Users that are counted by their own name.
_NAMED_USERS = frozenset(("admin", "client", "kube_proxy"))
#: A request with only these headers, as most are, is not scanned for private ones.
_COMMON_HEADERS = ("host", "accept", "accept-encoding", "user-agent", "content-type", "content-length")


class Authenticate:
    """Authenticates the request and removes its credentials.

    ``private_headers`` holds the prefixes of headers that only authentication may read. HTTP/2 is cheap to
    abuse, so a client without credentials needs a new connection after each request.

    Raises: StatusError 401.
    """

    def __init__(self, authenticator: Authenticator, private_headers: Iterable[str] = ()) -> None:
        self._authenticator = authenticator
        self._rejections = RejectionLog()
        self._private_header_prefixes = (
            *_PRIVATE_HEADERS,
            *(name.lower() for name in private_headers if name),
        )
        self._safe_headers = frozenset(
            name for name in _COMMON_HEADERS if not name.startswith(self._private_header_prefixes)
        )
        #: The set is fixed, so that arbitrary user names cannot exhaust memory.
        self._request_counts_by_user = dict.fromkeys((*_NAMED_USERS, "email_id", "other"), 0)
        self._result_metrics = ResultMetrics(
            "authentication", "Authentication duration in seconds broken out by result."
        )

    async def __call__(self, exchange: Exchange) -> None:
        start_time = time.perf_counter()
        request = exchange.request
        headers = request.headers
        credentials = Credentials(
            request.certificate,
            headers,
            bearer_token(headers.get("authorization", "")),
            request.repeated,
            exchange.info.path,
        )
        try:
            user = await self._authenticator.authenticate(credentials)
        except errors.StatusError as error:
            request.connection.stop_multiplexing()
            self._result_metrics.observe("error", time.perf_counter() - start_time)
            self._rejections.record(
                str(error.__cause__ or error), token=_sent_token(credentials), address=request.remote_address
            )
            raise
        if user is None or user.name == "system:anonymous" or "system:unauthenticated" in user.groups:
            request.connection.stop_multiplexing()
        if user is None:
            self._result_metrics.observe("failure", time.perf_counter() - start_time)
            raise errors.unauthorized()
        self._result_metrics.observe("success", time.perf_counter() - start_time)
        self._request_counts_by_user[
            user.name if user.name in _NAMED_USERS else "email_id" if "@" in user.name else "other"
        ] += 1
        # Nothing behind this stage may see the credentials, least of all a proxied backend.
        headers.pop("authorization", None)
        if not self._safe_headers.issuperset(headers):
            for name in [*headers]:
                if name.startswith(self._private_header_prefixes):
                    del headers[name]
                    request.repeated.pop(name, None)
                elif name == "sec-websocket-protocol":
                    headers[name] = union.without_websocket_token(headers[name])
                    request.repeated.pop(name, None)
        exchange.user = exchange.authenticated_user = user
        if credentials.annotations:
            exchange.audit_annotations.update(credentials.annotations)
        for warning in credentials.warnings or ():
            request.extra_headers.append(("Warning", f'299 - "{warning}"'))

    def collect(self) -> Iterable[Metric]:
        """Yields the authentication metrics. The counters' names have no ``_total`` suffix."""
        users = UnknownMetricFamily(
            "authenticated_user_requests",
            "Counter of authenticated requests broken out by username.",
            labels=("username",),
        )
        for name, count in self._request_counts_by_user.items():
            if count:
                users.add_metric((name,), count)
        yield users
        attempts = UnknownMetricFamily(
            "authentication_attempts", "Counter of authenticated attempts.", labels=("result",)
        )
        for result, count in self._result_metrics.counts_by_result.items():
            attempts.add_metric((result,), count)
        yield attempts
        yield self._result_metrics.duration_histogram()


def _sent_token(credentials: Credentials) -> str:
    try:
        return credentials.bearer_token or union.websocket_token(credentials.headers)
    except errors.StatusError:
        return ""


def bearer_token(authorization: str) -> str:
    """The token of an ``Authorization`` header; empty for other schemes."""
    if not authorization:
        return ""
    scheme, _, token = authorization.strip().partition(" ")
    return token.partition(" ")[0] if scheme.lower() == "bearer" else ""
