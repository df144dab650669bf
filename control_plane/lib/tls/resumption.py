"""TLS session resumption for a connection pool. Neither asyncio nor uvloop accepts a session.

Only the server process that issued a session can resume it, and offering one in vain costs the client a
quarter of a handshake. So a session is offered while its connection exists, and until it is declined.
"""

import ssl
import weakref
from typing import Any


def enable_session_resumption(context: ssl.SSLContext) -> None:
    """Enables session resumption on a context that is used for only one server."""
    context.wrap_bio = _SessionResumer(context).wrap_bio  # type: ignore[method-assign]


class _SessionResumer:
    def __init__(self, context: ssl.SSLContext) -> None:
        self._tls_context_ref = weakref.ref(context)
        #: The connection whose session is offered, and the last one that offered it.
        self._session_source_ref: weakref.ref[ssl.SSLObject] | None = None
        self._last_attempt_ref: weakref.ref[ssl.SSLObject] | None = None
        self._session: ssl.SSLSession | None = None
        self._resumption_declined = False

    def wrap_bio(self, *arguments: Any, **kwargs: Any) -> ssl.SSLObject:
        context, source = (
            self._tls_context_ref(),
            self._session_source_ref() if self._session_source_ref else None,
        )
        assert context is not None
        session = kwargs["session"] = None if source is None else self._reusable_session(source)
        connection = ssl.SSLContext.wrap_bio(context, *arguments, **kwargs)
        if source is None:
            self._session_source_ref = weakref.ref(connection)
            self._last_attempt_ref, self._session, self._resumption_declined = None, None, False
        elif session is not None:
            self._last_attempt_ref = weakref.ref(connection)
        return connection

    def _reusable_session(self, source: ssl.SSLObject) -> ssl.SSLSession | None:
        attempt = self._last_attempt_ref() if self._last_attempt_ref else None
        # A connection has a version once its handshake is complete.
        if attempt is not None and attempt.version() and not attempt.session_reused:
            self._resumption_declined = True
        if self._resumption_declined or not source.version():
            return None
        if self._session is None and (session := source.session) is not None and session.has_ticket:
            self._session = session
        return self._session
