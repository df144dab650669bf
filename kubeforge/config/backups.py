"""The `backup` setting: schedule, target and retention of automatic backups."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Annotated

import msgspec

from control_plane.lib import cron
from control_plane.lib.s3 import bucket, signature

FOLDER = "/var/backups/kubeforge"
OPERATOR = "operator:"
"""The prefix of a target on the admin host."""
_DAYS = ("Sun", "Mon", "Tue", "Wed", "Thu", "Fri", "Sat")
_SPAN = re.compile(r"(\d+)([mhd])")


class StoreSettings(msgspec.Struct, frozen=True, kw_only=True):
    """S3-compatible storage. `endpoint` is its URL, or empty for AWS. `path_style` puts the bucket in the
    URL's path. `ca` holds CA certificates (PEM). Without keys, an AWS machine's IAM role is used."""

    endpoint: str = ""
    region: str = "us-east-1"
    path_style: bool | None = None
    access_key: str = ""
    secret_key: str = ""
    ca: str = ""


class BackupSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of scheduled backups.

    `schedule` is a five-field cron expression in UTC or an interval; empty disables backups. `keep` is the
    number to retain. `target` is a directory on the control-plane machines, `s3://bucket/prefix`, or
    `operator:directory` on the admin host.
    """

    schedule: str = ""
    keep: Annotated[int, msgspec.Meta(ge=1, le=1000)] = 7
    target: str = FOLDER
    s3: StoreSettings = StoreSettings()

    @property
    def on_machines(self) -> str:
        """The target that the machines write backups to."""
        return FOLDER if self.target.startswith(OPERATOR) else self.target

    @property
    def role_target(self) -> str:
        """The `s3://` target if machines reach it with their IAM role, otherwise empty."""
        return self.target if self.target.startswith(bucket.SCHEME) and not self.s3.access_key else ""

    @property
    def on_operator(self) -> str:
        """The directory on the admin host, relative to the inventory, or empty."""
        return self.target.removeprefix(OPERATOR) if self.target.startswith(OPERATOR) else ""


def store(settings: BackupSettings) -> bucket.Location | None:
    """Return the object storage connection settings, or None if the target is a directory."""
    if not settings.target.startswith(bucket.SCHEME):
        return None
    own = settings.s3
    # AWS's wildcard certificate covers one label, so it does not match a bucket name that has dots.
    dotted = "." in settings.target.removeprefix(bucket.SCHEME).partition("/")[0]
    return bucket.Location(
        url=settings.target,
        endpoint=own.endpoint,
        region=own.region,
        path_style=(bool(own.endpoint) or dotted) if own.path_style is None else own.path_style,
        ca=own.ca,
        credentials=signature.Credentials(access_key=own.access_key, secret_key=own.secret_key),
    )


def calendar(schedule: str) -> tuple[str, ...]:
    """Convert a schedule to systemd calendar events, any of which starts a backup.

    Raises: ValueError unless it is a cron expression or an interval that divides an hour or a day.
    Source: crontab(5), systemd.time(7).
    """
    if span := _SPAN.fullmatch(schedule):
        schedule = _of_span(int(span[1]), span[2])
    hint = "write cron's five fields, such as `30 3 * * *`, or an interval, such as `6h`"
    try:
        parsed = cron.parse(schedule, last_weekday=7)
    except ValueError as error:
        raise ValueError(f"{error}; {hint}") from None
    fields = (parsed.minutes, parsed.hours, parsed.days, parsed.months, parsed.weekdays)
    if parsed.zone is not None or not all(fields):
        raise ValueError(hint)
    days, months = "*" if parsed.any_day else _listed(parsed.days), _listed(parsed.months, 12)
    named = "" if parsed.any_weekday else ",".join(_DAYS[number] for number in sorted(parsed.weekdays))
    time = f"{_listed(parsed.hours, 24)}:{_listed(parsed.minutes, 60)}:00 UTC"
    if named and not parsed.any_day:  # cron matches either the weekday or the day of the month
        return f"*-{months}-{days} {time}", f"{named} *-{months}-* {time}"
    return (f"{named} *-{months}-{days} {time}".strip(),)


def _of_span(number: int, unit: str) -> str:
    minutes = number * {"m": 1, "h": 60, "d": 1440}[unit]
    if minutes and 60 % minutes == 0:
        return f"*/{minutes} * * * *"
    if minutes and minutes % 60 == 0 and 1440 % minutes == 0:
        return f"0 */{minutes // 60} * * *"
    raise ValueError(
        "an interval must divide an hour or a day evenly, as `6h` does; otherwise use a cron expression"
    )


def _listed(values: frozenset[int], possible: int = 0) -> str:
    """Return one field of a calendar event: `*` if it has all `possible` values."""
    return "*" if len(values) == possible else ",".join(map(str, sorted(values)))


def problems(settings: BackupSettings) -> Iterator[tuple[str, str]]:
    """Yield the setting and what is wrong with it."""
    if settings.schedule:
        try:
            calendar(settings.schedule)
        except ValueError as error:
            yield "schedule", str(error)
    if settings.target.startswith(bucket.SCHEME):
        yield from _store_problems(settings)
        return
    if settings.s3 != StoreSettings():
        yield (
            "s3",
            (
                "this setting is for object storage, but `target` is a directory; write `target: "
                "s3://bucket/prefix`"
            ),
        )
    if settings.target.startswith(OPERATOR):
        if not settings.on_operator.strip("/ "):
            yield "target", f"name a directory on the admin host, such as {OPERATOR}backups"
    elif "://" in settings.target:
        yield "target", "this kind of storage is not supported; use s3://bucket/prefix or a directory"
    elif not re.fullmatch(r"/[\w./-]*[\w-]", settings.target):
        yield (
            "target",
            (f"must be an absolute path on the machines, or {OPERATOR}DIRECTORY for one on the admin host"),
        )


def _store_problems(settings: BackupSettings) -> Iterator[tuple[str, str]]:
    own = settings.s3
    try:
        bucket.split(settings.target)
    except ValueError as error:
        yield "target", str(error)
    if own.endpoint and not re.fullmatch(r"https?://[\w.:\[\]-]+(/[\w./-]*)?", own.endpoint):
        yield "s3.endpoint", f"{own.endpoint!r} is not a URL; write it like https://store.example.com:9000"
    if bool(own.access_key) != bool(own.secret_key):
        yield "s3", "access_key and secret_key must be set together"
    elif not own.access_key and own.endpoint and ".amazonaws.com" not in own.endpoint:
        yield "s3", "a custom endpoint needs access_key and secret_key; IAM roles work only with AWS"
    if own.ca and "-----BEGIN CERTIFICATE-----" not in own.ca:
        yield "s3.ca", "expected certificates in PEM, such as \"{{ lookup('file', 'ca.crt') }}\""
