"""Removes secrets from the logs and other free text of a support bundle.

Settings and configuration files show only what ``safe_values`` knows to be safe. Logs cannot be filtered that
way, so this removes every value that was withheld elsewhere, and text that has the shape of a credential.
"""

import base64
import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any
from urllib.parse import quote, unquote

from kubeforge import vault_values
from kubeforge.support import safe_values
from kubeforge.support.safe_values import MASK as MASK

_MIN_SECRET_LENGTH = 4
"""Shorter secrets are masked in the settings only; in logs they would match everywhere."""
_MIN_WITHHELD_LENGTH = 8
"""The same for values that are merely not known to be safe."""
_COMMON_WORDS = frozenset(
    ("kubernetes", "kube-system", "kubeforge", "containerd", "localhost", "Authorization")
)
_SECRET_NAME = (
    r"pass(?:word|phrase|wd)|pwd|token|secret|signature|sig|credentials?|\bauth|key-?data"
    r"|(?:api|access|secret|private|account)[-_]?key"
)
_HEADER_NAME = r"authorization|cookie"
#: A quote, which is escaped or doubled inside a JSON or YAML string.
_QUOTE = r"""\\{0,7}+["']'?+"""
_SEPARATOR = rf"(?:{_QUOTE})?+[ \t]{{0,9}}+(?:=>|:=|[:=])[ \t]{{0,9}}+\[?+"
#: A value can contain its own quote: doubled in YAML and SQL, as '\'' in shells, or as an apostrophe.
_QUOTED_VALUE = rf"(?P<quote>{_QUOTE})(?:(?P=quote){{2}}|'\\''|'(?=\w)|(?!(?<!\\)(?P=quote)).)++"
#: Booleans, empty strings and the start of a JSON object are not secrets.
_NO_SECRET = r"""(?!(?:true|false|null|""|'')(?:[\s,}]|$)|\{[\s"}])"""
#: In `secret: password: x`, the first value ends in another name, whose value has to be masked with it.
_NESTED_NAME = rf"(?:{_SECRET_NAME}){_SEPARATOR}(?:(?P<inner>{_QUOTE})(?:(?!(?<!\\)(?P=inner)).)*+)?+"
_BARE_VALUE = rf"""(?:{_NESTED_NAME}|[^\s"\\]|\\++(?!"))++"""
_QUOTED_NAME = rf"(?:{_SECRET_NAME}){_QUOTE}:"
_IMAGE_DIGEST = re.compile(r"@sha\d{3}:")


def _mask_url_user(match: re.Match[str]) -> str:
    """A URL's user and password end at its last @, unless that starts an image's digest."""
    end = _IMAGE_DIGEST.sub(lambda digest: "/" * len(digest[0]), match[0]).rfind("@")
    return match[0] if end < 0 else f"://{MASK}{match[0][end:]}"


# Tenants write the text of Events. To stay linear, a pattern never fails after it has read an unbounded run.
_SECRET_PATTERNS: tuple[tuple[re.Pattern[str], str | Callable[[re.Match[str]], str]], ...] = (
    (
        re.compile(
            r"-----BEGIN [A-Z ]{0,30}PRIVATE KEY-----(?>(?:[^-]|-(?!----))*)(-----END [A-Z ]{0,30}-----)?"
        ),
        MASK,
    ),
    (re.compile(r"LS0tLS1CRUdJTi[\w+/=]*+"), MASK),  # PEM in base64
    (re.compile(r"\beyJ[\w+/=-]{8}[\w+/=.-]*+"), MASK),  # JSON in base64, such as a JWT
    (re.compile(r"\b[a-z0-9]{6}\.[a-z0-9]{16}\b"), MASK),  # a bootstrap token
    (re.compile(r"://[^\s\"]++"), _mask_url_user),
    (re.compile(r"([?&][\w.%-]{1,64}+=)(?!(?:true|false|\d{1,5})[\s\"&:])[^\s\"&]++"), rf"\g<1>{MASK}"),
    (re.compile(r"(?i)(\bbearer )[\w+/=.~-]{16,}+"), rf"\g<1>{MASK}"),
    (re.compile(r"(--[\w-]{0,40}header=)[^\n\"]++"), rf"\g<1>{MASK}"),
    (
        re.compile(rf"(?i)((?:{_HEADER_NAME}){_SEPARATOR}){_NO_SECRET}(?:{_QUOTED_VALUE}|\S.*+)"),
        rf"\g<1>\g<quote>{MASK}",
    ),
    (
        re.compile(
            rf"(?i)((?:{_SECRET_NAME}){_SEPARATOR}|--(?:\w{{1,20}}+-){{0,3}}(?:{_SECRET_NAME}) (?!-))"
            rf"{_NO_SECRET}"
            rf"(?:(?!{_QUOTE}{_QUOTED_NAME}){_QUOTED_VALUE}|(?:{_QUOTE}(?={_QUOTED_NAME}))?{_BARE_VALUE})"
        ),
        rf"\g<1>\g<quote>{MASK}",
    ),
)


def withheld_secrets(safe: safe_values.Filter) -> Iterator[str]:
    """Yields the withheld values, and their parts: a log may show only a header's value or a URL's query."""
    for value in safe.withheld_values:
        location = value
        if "://" in value and "@" not in value:
            location = value.partition("://")[2].partition("/")[2]  # The host is shown anyway.
        elif "://" in value:
            user, _, host_part = value.partition("://")[2].rpartition("@")
            location = f"{user} {host_part.partition('/')[2]}"
        for fragment in {value, *re.split(r"[\s:,=?&/]", location)}:
            if (
                len(fragment) >= _MIN_WITHHELD_LENGTH
                and fragment not in safe.shown_values
                and fragment not in _COMMON_WORDS
            ):
                yield from (fragment, unquote(fragment))


def secret_values(value: Any, *, is_secret: bool = False) -> Iterator[str]:
    """Yield the strings below keys that name a secret."""
    if isinstance(value, Mapping):
        for key, child in value.items():
            yield from secret_values(
                child, is_secret=is_secret or bool(safe_values.SECRET_KEY.search(str(key)))
            )
    elif isinstance(value, (list, tuple)):
        for child in value:
            yield from secret_values(child, is_secret=is_secret)
    elif is_secret and isinstance(value, (str, int)) and not isinstance(value, bool):
        yield str(value)


class Scrubber:
    """Removes the given secrets from text, also in their JSON, URL and base64 forms."""

    def __init__(self, secrets: Iterable[str]) -> None:
        encodings = {
            encoding
            for secret in secrets
            if len(secret) >= _MIN_SECRET_LENGTH
            for encoding in (
                secret,
                json.dumps(secret)[1:-1],
                quote(secret, safe=""),
                base64.b64encode(secret.encode()).decode(),
            )
        }
        self._secret_encodings = sorted(encodings, key=len, reverse=True)

    def __call__(self, text: str) -> str:
        text = vault_values.hide(text)
        for encoding in self._secret_encodings:
            text = text.replace(encoding, MASK)
        for pattern, replacement in _SECRET_PATTERNS:
            text = pattern.sub(replacement, text)
        return text
