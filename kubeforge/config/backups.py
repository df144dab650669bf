"""The `backup` setting: schedule, target and retention of automatic backups."""

import re
from collections.abc import Iterator
from typing import Annotated

import msgspec

from control_plane.lib import cron
from control_plane.lib.s3 import bucket, signature

DEFAULT_SCHEDULE = "30 3 * * *"
DEFAULT_DIRECTORY = "/var/backups/kubeforge"
ADMIN_HOST_PREFIX = "operator:"
"""The prefix of a target on the admin host."""
Schedule = Annotated[str, msgspec.Meta(title="schedule")]
"""Decoded as empty for `off`, also without quotes, which YAML reads as false."""
_DAYS = ("Sun", "Mon", "Tue", "Wed", "Thu", "Fri", "Sat")
_SPAN = re.compile(r"(\d+)([mhd])")


class ObjectStorageSettings(msgspec.Struct, frozen=True, kw_only=True):
    """S3-compatible storage. `endpoint` is its URL, or empty for AWS. `path_style` puts the bucket in the
    URL's path. `ca` holds CA certificates (PEM). Without keys, an AWS machine's IAM role is used."""

    endpoint: str = ""
    """The URL of S3-compatible storage. Defaults to AWS."""
    region: str = "us-east-1"
    """The bucket's region. With `provider: aws`, it defaults to `cloud.region`."""
    path_style: bool | None = None
    """Puts the bucket in the URL's path instead of the host name. Defaults to `true` with an `endpoint` or a
    bucket name that has dots."""
    access_key: str = ""
    """The access key. If it is empty, the machines use their IAM role on AWS."""
    secret_key: str = ""
    """The secret key."""
    ca: str = ""
    """The endpoint's CA certificate (PEM), if the system does not trust it."""


class BackupSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of scheduled backups.

    `schedule` is a five-field cron expression in UTC or an interval, and empty if backups are off. `keep`
    is the number to retain. `target` is a directory on the control-plane machines, `s3://bucket/prefix`, or
    `operator:directory` on the admin host.
    """

    schedule: Schedule = DEFAULT_SCHEDULE
    """When to take [backups](backup.md#scheduled-backups): a five-field cron expression in UTC (`30 3 * *
    *`), or an interval that divides an hour or a day evenly (`6h`). `off` disables them."""
    keep: Annotated[int, msgspec.Meta(ge=1, le=1000)] = 7
    """How many backups to keep in object storage, in the admin host's directory, or on each machine."""
    target: str = DEFAULT_DIRECTORY
    """A directory on the machines, object storage (`s3://bucket/prefix`), or a directory next to the
    inventory (`operator:backups`)."""
    s3: ObjectStorageSettings = ObjectStorageSettings()
    """S3-compatible storage for backups."""
    volumes: bool = False
    """Also backs up the [files of local volumes](volume-backups.md), with the same schedule, `keep` and
    target. The first `up` with it needs a passphrase, which also encrypts the shared state."""
    volume_proof_days: Annotated[int, msgspec.Meta(ge=1, le=365)] = 7
    """Within how many nights all data of the volumes' copies is [read back](volume-backups.md#proofs)."""

    @property
    def machine_target(self) -> str:
        """The target that the machines write backups to."""
        return DEFAULT_DIRECTORY if self.target.startswith(ADMIN_HOST_PREFIX) else self.target

    @property
    def iam_role_target(self) -> str:
        """The `s3://` target if machines reach it with their IAM role, otherwise empty."""
        return self.target if self.target.startswith(bucket.SCHEME) and not self.s3.access_key else ""

    @property
    def admin_host_directory(self) -> str:
        """The directory on the admin host, relative to the inventory, or empty."""
        return (
            self.target.removeprefix(ADMIN_HOST_PREFIX) if self.target.startswith(ADMIN_HOST_PREFIX) else ""
        )


def with_default_region(settings: BackupSettings, region: str) -> BackupSettings:
    """Return the settings with the cluster's AWS region, if the target is a bucket in AWS."""
    endpoint = settings.s3.endpoint
    if not settings.target.startswith(bucket.SCHEME) or (endpoint and f".{region}." not in endpoint):
        return settings
    return msgspec.structs.replace(settings, s3=msgspec.structs.replace(settings.s3, region=region))


def object_storage_location(settings: BackupSettings) -> bucket.Location | None:
    """Return the object storage connection settings, or None if the target is a directory."""
    if not settings.target.startswith(bucket.SCHEME):
        return None
    s3 = settings.s3
    # AWS's wildcard certificate covers one label, so it does not match a bucket name that has dots.
    bucket_has_dots = "." in settings.target.removeprefix(bucket.SCHEME).partition("/")[0]
    return bucket.Location(
        url=settings.target,
        endpoint=s3.endpoint,
        region=s3.region,
        path_style=(bool(s3.endpoint) or bucket_has_dots) if s3.path_style is None else s3.path_style,
        ca=s3.ca,
        credentials=signature.Credentials(access_key=s3.access_key, secret_key=s3.secret_key),
    )


def to_cron(schedule: str) -> str:
    """Convert an interval to a cron expression, and return anything else unchanged.

    Raises: ValueError unless the interval divides an hour or a day.
    """
    span = _SPAN.fullmatch(schedule)
    return _interval_to_calendar_event(int(span[1]), span[2]) if span else schedule


def to_systemd_calendar(schedule: str) -> tuple[str, ...]:
    """Convert a schedule to systemd calendar events, any of which starts a backup.

    Raises: ValueError unless it is a cron expression or an interval that divides an hour or a day.
    Source: crontab(5), systemd.time(7).
    """
    schedule = to_cron(schedule)
    hint = "write cron's five fields, such as `30 3 * * *`, or an interval, such as `6h`"
    try:
        parsed_schedule = cron.parse(schedule, last_weekday=7)
    except ValueError as error:
        raise ValueError(f"{error}; {hint}") from None
    fields = (
        parsed_schedule.minutes,
        parsed_schedule.hours,
        parsed_schedule.days,
        parsed_schedule.months,
        parsed_schedule.weekdays,
    )
    if parsed_schedule.zone is not None or not all(fields):
        raise ValueError(hint)
    days, months = (
        "*" if parsed_schedule.any_day else _format_calendar_field(parsed_schedule.days),
        _format_calendar_field(parsed_schedule.months, 12),
    )
    weekdays = (
        ""
        if parsed_schedule.any_weekday
        else ",".join(_DAYS[weekday] for weekday in sorted(parsed_schedule.weekdays))
    )
    time_of_day = (
        f"{_format_calendar_field(parsed_schedule.hours, 24)}:"
        f"{_format_calendar_field(parsed_schedule.minutes, 60)}:00 UTC"
    )
    if weekdays and not parsed_schedule.any_day:  # cron matches either the weekday or the day of the month
        return f"*-{months}-{days} {time_of_day}", f"{weekdays} *-{months}-* {time_of_day}"
    return (f"{weekdays} *-{months}-{days} {time_of_day}".strip(),)


def _interval_to_calendar_event(number: int, unit: str) -> str:
    minutes = number * {"m": 1, "h": 60, "d": 1440}[unit]
    if minutes and 60 % minutes == 0:
        return f"*/{minutes} * * * *"
    if minutes and minutes % 60 == 0 and 1440 % minutes == 0:
        return f"0 */{minutes // 60} * * *"
    raise ValueError(
        "an interval must divide an hour or a day evenly, as `6h` does; otherwise use a cron expression"
    )


def _format_calendar_field(values: frozenset[int], value_count: int = 0) -> str:
    """Return one field of a calendar event: `*` if it has all `value_count` possible values."""
    return "*" if len(values) == value_count else ",".join(map(str, sorted(values)))


def validate_settings(settings: BackupSettings) -> Iterator[tuple[str, str]]:
    """Yield the setting and what is wrong with it."""
    if settings.schedule:
        try:
            to_systemd_calendar(settings.schedule)
        except ValueError as error:
            yield "schedule", str(error)
    if settings.volumes and not settings.schedule:
        yield "volumes", "volumes are copied on the schedule of the backups; remove `schedule: off`"
    if settings.volumes and settings.admin_host_directory:
        yield (
            "volumes",
            "volumes cannot be fetched to the admin host; set the target to s3://... or a directory",
        )
    if settings.target.startswith(bucket.SCHEME):
        yield from _validate_object_storage(settings)
        return
    if settings.s3 != ObjectStorageSettings():
        yield (
            "s3",
            (
                "this setting is for object storage, but `target` is a directory; write `target: "
                "s3://bucket/prefix`"
            ),
        )
    if settings.target.startswith(ADMIN_HOST_PREFIX):
        if not settings.admin_host_directory.strip("/ "):
            yield "target", f"name a directory on the admin host, such as {ADMIN_HOST_PREFIX}backups"
    elif "://" in settings.target:
        yield "target", "this kind of storage is not supported; use s3://bucket/prefix or a directory"
    elif not re.fullmatch(r"/[\w./-]*[\w-]", settings.target):
        yield (
            "target",
            (
                "must be an absolute path on the machines, "
                f"or {ADMIN_HOST_PREFIX}DIRECTORY for one on the admin host"
            ),
        )


def _validate_object_storage(settings: BackupSettings) -> Iterator[tuple[str, str]]:
    s3 = settings.s3
    try:
        bucket.split_url(settings.target)
    except ValueError as error:
        yield "target", str(error)
    if s3.endpoint and not re.fullmatch(r"https?://[\w.:\[\]-]+(/[\w./-]*)?", s3.endpoint):
        yield "s3.endpoint", f"{s3.endpoint!r} is not a URL; write it like https://store.example.com:9000"
    if bool(s3.access_key) != bool(s3.secret_key):
        yield "s3", "access_key and secret_key must be set together"
    elif not s3.access_key and s3.endpoint and ".amazonaws.com" not in s3.endpoint:
        yield "s3", "a custom endpoint needs access_key and secret_key; IAM roles work only with AWS"
    if s3.ca and "-----BEGIN CERTIFICATE-----" not in s3.ca:
        yield "s3.ca", "expected certificates in PEM, such as \"{{ lookup('file', 'ca.crt') }}\""
