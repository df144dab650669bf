"""Derives repository passwords and read grants from the cluster's keys; pure.

The key file has one key on each line. The first is for new repositories, and the others are those of earlier
clusters whose copies were restored. A node gets only the passwords of its own volumes.
"""

import hashlib
import hmac
import secrets
from typing import Final

GRANT_SECONDS: Final = 24 * 3600


def generate() -> str:
    return secrets.token_hex(32)


def identifier(key: str) -> str:
    """Returns the public name of a key."""
    return _derive(key, "id")[:16]


def password(key: str, volume: str) -> str:
    return _derive(key, volume)


def grant(key: str, node: str, volume: str, expires: int) -> str:
    """Returns a token that lets ``node`` read another node's volume until ``expires``, in POSIX seconds."""
    return f"{expires}-{_derive(key, f'read {node} {volume} {expires}')}"


def is_granted(key: str, node: str, volume: str, token: str, now: float) -> bool:
    expires = token.partition("-")[0]
    if not (token.isascii() and expires.isdecimal() and len(expires) < 12):
        return False
    return now < int(expires) and hmac.compare_digest(token, grant(key, node, volume, int(expires)))


def _derive(key: str, purpose: str) -> str:
    return hmac.new(key.encode(), purpose.encode(), hashlib.sha256).hexdigest()
