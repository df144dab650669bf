"""Removes secrets from what goes into a support bundle.

The bundle never reads key files, Secrets or pods' specs. This is the second line of defence, for settings and
for logs: it removes the secret values that the inventory and the state directory contain, and text that has
the shape of a credential.
"""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

MASK = "REDACTED"
_SHORTEST = 4
"""Shorter values are masked in the settings only; in logs they would match everywhere."""
_SECRET_KEY = re.compile(r"pass(word|phrase|wd)?$|secret|token$|access.key|api.?key|credential|auth$", re.I)
#: Helm values hold secrets under any name.
_OPAQUE_KEYS = ("values",)
_SHAPES = (
    (re.compile(r"-----BEGIN [A-Z ]{0,30}PRIVATE KEY-----[^-]*(-----END [A-Z ]{0,30}-----)?"), MASK),
    (re.compile(r"\beyJ[\w-]{8,}+\.[\w-]++\.[\w-]++"), MASK),
    (re.compile(r"\b[a-z0-9]{6}\.[a-z0-9]{16}\b"), MASK),  # a bootstrap token
    (re.compile(r"(://)[^/\s:@]{0,200}+(:[^/\s@]{1,200}+)?@"), rf"\g<1>{MASK}@"),
    (re.compile(r"(?i)(authorization[\"']?[:=] ?[\"']?)((bearer|basic) )?[^\s\"']++"), rf"\g<1>{MASK}"),
    (
        re.compile(
            r"(?i)((?:password|passphrase|token|secret|signature|sig)(?:=|\": \")|key-data: )[^\s\"&]++"
        ),
        rf"\g<1>{MASK}",
    ),
)


def secret_values(value: Any, *, is_secret: bool = False) -> Iterator[str]:
    """Yield the strings below keys that name a secret."""
    if isinstance(value, Mapping):
        for key, child in value.items():
            yield from secret_values(child, is_secret=is_secret or bool(_SECRET_KEY.search(str(key))))
    elif isinstance(value, (list, tuple)):
        for child in value:
            yield from secret_values(child, is_secret=is_secret)
    elif is_secret and isinstance(value, (str, int)) and not isinstance(value, bool):
        yield str(value)


def masked(value: Any) -> Any:
    """Return settings with every secret or opaque value replaced."""
    if isinstance(value, Mapping):
        return {
            str(key): MASK
            if child and (key in _OPAQUE_KEYS or _SECRET_KEY.search(str(key)))
            else masked(child)
            for key, child in value.items()
        }
    return [masked(child) for child in value] if isinstance(value, (list, tuple)) else value


class Scrubber:
    """Removes the given secrets from text, also in their JSON and base64 forms."""

    def __init__(self, secrets: Iterable[str]) -> None:
        forms = {
            form
            for secret in secrets
            if len(secret) >= _SHORTEST
            for form in (secret, json.dumps(secret)[1:-1], base64.b64encode(secret.encode()).decode())
        }
        self._forms = sorted(forms, key=len, reverse=True)

    def __call__(self, text: str) -> str:
        for form in self._forms:
            text = text.replace(form, MASK)
        for pattern, replacement in _SHAPES:
            text = pattern.sub(replacement, text)
        return text
