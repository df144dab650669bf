"""Translates a rule's timeouts, retries and session persistence into HAProxy directives.

Retries and session persistence exist only in the experimental channel of the Gateway API CRDs.

Source: sigs.k8s.io/gateway-api, apis/v1/httproute_types.go and shared_types.go; GEP-1731, GEP-1619.
"""

import re
from collections.abc import Iterator

from control_plane.api.meta import Object, key_of, uid_of
from control_plane.lib.gateway.filters import validated_name
from control_plane.lib.gateway.model import short_hash
from control_plane.lib.gateway.references import Problem

_UNIT = {"h": 3_600_000, "m": 60_000, "s": 1000, "ms": 1}
_MAX_TIMEOUT_MS = 86_400_000
_CODES = {404, 408, 425, 500, 501, 502, 503, 504}
"""The status codes on which HAProxy can retry."""


def backend_directives(route: Object, number: int) -> list[str]:
    """Returns the backend directives for the rule at index ``number``.

    Raises: Problem.
    """
    rule = route["spec"]["rules"][number]
    directives = [
        *_timeout_directives(rule.get("timeouts") or {}),
        *_retry_directives(rule.get("retry") or {}),
    ]
    session = rule.get("sessionPersistence")
    if session is None:
        return directives
    if sum(ref.get("weight", 1) > 0 for ref in rule.get("backendRefs") or ()) > 1:
        raise Problem("UnsupportedValue", "sessionPersistence with several backendRefs is not supported")
    # Each rule needs its own cookie name, because all rules of a host share their cookies.
    return [
        *directives,
        *_session_cookie_directives(
            session, f"session-{short_hash((key_of(route), number))}", short_hash(uid_of(route))
        ),
    ]


def _timeout_directives(timeouts: Object) -> Iterator[str]:
    """Yields the server timeout, which in HAProxy measures inactivity. 0 (disabled) becomes 24 hours."""
    if durations := [
        _duration_to_milliseconds(value) or _MAX_TIMEOUT_MS for value in timeouts.values() if value
    ]:
        yield f"timeout server {min(*durations, _MAX_TIMEOUT_MS)}ms"


def _duration_to_milliseconds(duration: str) -> int:
    return sum(int(number) * _UNIT[unit] for number, unit in re.findall(r"(\d{1,20})(ms|h|m|s)", duration))


def _retry_directives(retry: Object) -> Iterator[str]:
    """Yields the retry directives.

    Raises: Problem.
    """
    if retry.get("backoff"):
        raise Problem("UnsupportedValue", "retry.backoff is not supported")
    codes = sorted(retry.get("codes") or ())
    if unknown_codes := [str(code) for code in codes if code not in _CODES]:
        raise Problem("UnsupportedValue", f"retry.codes {', '.join(unknown_codes)} is not supported")
    if codes:
        yield f"retry-on conn-failure empty-response {' '.join(map(str, codes))}"
    if retry.get("attempts"):
        yield f"retries {int(retry['attempts'])}"


def _session_cookie_directives(session: Object, name: str, key: str) -> Iterator[str]:
    """Yields the directives for a session cookie.

    Its value is derived from the pod's address and ``key``, so it is valid on every node.

    Raises: Problem.
    """
    if session.get("type", "Cookie") != "Cookie":
        raise Problem("UnsupportedValue", f"sessionPersistence of type {session['type']} is not supported")
    cookie_name = validated_name(session.get("sessionName") or name)
    cookie = f"cookie {cookie_name} insert indirect nocache httponly dynamic"
    if session.get("absoluteTimeout"):
        seconds = max(_duration_to_milliseconds(session["absoluteTimeout"]) // 1000, 1)
        cookie += f" maxlife {seconds}s"
        if (session.get("cookieConfig") or {}).get("lifetimeType") == "Permanent":
            cookie += f" attr Max-Age={seconds}"
    yield f"dynamic-cookie-key {key}"
    yield cookie
