"""The `notifications` setting: where failures are reported without Prometheus."""

import re
from collections.abc import Iterator

import msgspec

_URL = re.compile(
    r"https?://([\w.~%:+=-]+@)?([\w.-]+|\[[0-9a-fA-F:]+\])(:\d{1,5})?([/?][\w.~%!$&'()*+,;=:@/?-]*)?",
    re.ASCII,
)


class NotificationSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of notifications."""

    webhook_url: str = ""
    """A secret URL that gets each [failure and recovery](backup.md#notifications) of backups, their proofs
    and certificate renewal as JSON, such as a Slack incoming webhook."""


def validate_settings(settings: NotificationSettings) -> Iterator[tuple[str, str]]:
    """Yield the setting and what is wrong with it, but never its value."""
    if settings.webhook_url and not _URL.fullmatch(settings.webhook_url):
        yield "webhook_url", "expected an http:// or https:// URL, with special characters percent-encoded"
