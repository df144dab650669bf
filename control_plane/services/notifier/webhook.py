"""Posts one message. The URL is a secret, so no error names any part of it.

Source: docs.slack.dev/messaging/sending-messages-using-incoming-webhooks.
"""

import base64
import html
import http.client
import urllib.request
from collections.abc import Sequence
from typing import Final, Literal
from urllib.parse import unquote, urlsplit

import msgspec

from control_plane import GIT_VERSION
from control_plane.lib.tls import trust

TIMEOUT_SECONDS: Final = 15.0
_MAX_LINES: Final = 20
_MAX_REASON: Final = 300


class Event(msgspec.Struct, frozen=True):
    status: Literal["failed", "resolved"]
    subject: str
    reason: str = ""


class DeliveryError(Exception):
    """The receiver has not accepted the message."""


def format_body(cluster: str, events: Sequence[Event]) -> bytes:
    """Slack and its imitators show ``text``. It is escaped, so that a node cannot mention a channel."""
    events = [
        Event(item.status, item.subject, " ".join(item.reason.split())[:_MAX_REASON]) for item in events
    ]
    lines = [
        f"[{cluster}] {event.status.upper()}: {event.subject}{f': {event.reason}' if event.reason else ''}"
        for event in events[:_MAX_LINES]
    ]
    if events[_MAX_LINES:]:
        lines.append(f"and {len(events) - _MAX_LINES} more; see: kubeforge status")
    text = html.escape("\n".join(lines), quote=False)
    return msgspec.json.encode({"text": text, "cluster": cluster, "events": events})


def post(url: str, proxy: str, body: bytes) -> None:
    """Follows no redirect, which would drop the body. Raises: DeliveryError."""
    parts = urlsplit(url)
    headers = {"Content-Type": "application/json", "User-Agent": f"kubeforge-notifier/{GIT_VERSION}"}
    if parts.username:
        credentials = f"{unquote(parts.username)}:{unquote(parts.password or '')}"
        headers["Authorization"] = f"Basic {base64.b64encode(credentials.encode()).decode()}"
    address = parts._replace(netloc=parts.netloc.rpartition("@")[2]).geturl()
    opener = urllib.request.OpenerDirector()
    opener.add_handler(urllib.request.HTTPHandler())
    opener.add_handler(urllib.request.HTTPSHandler(context=trust.client_context()))
    if proxy:
        opener.add_handler(urllib.request.ProxyHandler({parts.scheme: proxy}))
    try:
        with opener.open(urllib.request.Request(address, body, headers), timeout=TIMEOUT_SECONDS) as response:
            status = response.status
    except (OSError, ValueError, http.client.HTTPException) as error:
        cause = getattr(error, "reason", error)
        # The message about a certificate would name the host.
        reason = getattr(cause, "reason", None) or getattr(cause, "strerror", None) or type(cause).__name__
        raise DeliveryError(reason) from None
    if not 200 <= status < 300:
        raise DeliveryError(f"HTTP {status}")
