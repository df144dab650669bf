"""Backup schedules in cron and systemd syntax."""

import subprocess

import pytest
import yaml

from control_plane.lib.s3 import bucket
from kubeforge.config import backups, decode


@pytest.mark.parametrize(
    ("schedule", "events"),
    [
        ("30 3 * * *", ["*-*-* 3:30:00 UTC"]),
        ("*/30 8-10 * 1,7 1-5", ["Mon,Tue,Wed,Thu,Fri *-1,7-* 8,9,10:0,30:00 UTC"]),
        ("0 0 * * 5-7", ["Sun,Fri,Sat *-*-* 0:0:00 UTC"]),
        ("0 0 1 * 0", ["*-*-1 0:0:00 UTC", "Sun *-*-* 0:0:00 UTC"]),
        ("6h", ["*-*-* 0,6,12,18:0:00 UTC"]),
        ("30m", ["*-*-* *:0,30:00 UTC"]),
        ("1d", ["*-*-* 0:0:00 UTC"]),
    ],
)
def test_cron_schedule_converts_to_systemd_calendar_events(schedule: str, events: list[str]) -> None:
    assert list(backups.to_systemd_calendar(schedule)) == events
    for event in events:
        subprocess.run(["systemd-analyze", "calendar", event], check=True, capture_output=True)


@pytest.mark.parametrize(
    "schedule", ["daily", "7h", "0h", "2d", "60 * * * *", "* * *", "5-1 * * * *", "*/0 * * * *"]
)
def test_invalid_backup_schedule_is_rejected(schedule: str) -> None:
    ((name, _),) = backups.validate_settings(backups.BackupSettings(schedule=schedule))
    assert name == "schedule"


@pytest.mark.parametrize(
    "target", ["s3://", "s3://Bucket", "gs://bucket", "backups", "operator:", "operator:/", "/var/../", ""]
)
def test_backup_target_must_be_directory_or_s3_url(target: str) -> None:
    ((name, _),) = backups.validate_settings(backups.BackupSettings(target=target))
    assert name == "target"


@pytest.mark.parametrize(
    ("target", "store", "name"),
    [
        ("s3://one", {"endpoint": "store:9000", "access_key": "a", "secret_key": "b"}, "s3.endpoint"),
        ("s3://one", {"endpoint": "https://store"}, "s3"),
        ("s3://one", {"access_key": "a"}, "s3"),
        ("s3://one", {"ca": "ca.crt"}, "s3.ca"),
        ("/var/backups", {"region": "eu-west-1"}, "s3"),
    ],
)
def test_invalid_s3_settings_are_rejected(target: str, store: dict[str, str], name: str) -> None:
    settings = backups.BackupSettings(target=target, s3=backups.ObjectStorageSettings(**store))
    ((field, _),) = backups.validate_settings(settings)
    assert field == name


def test_backup_target_is_s3_or_directory_on_machines_or_admin_host() -> None:
    custom_s3 = backups.ObjectStorageSettings(endpoint="http://store:9000", access_key="a", secret_key="b")
    store = backups.BackupSettings(target="s3://one/two", s3=custom_s3)
    operator = backups.BackupSettings(target="operator:backups")
    amazon = backups.BackupSettings(target="s3://one")
    assert not [
        *backups.validate_settings(store),
        *backups.validate_settings(operator),
        *backups.validate_settings(amazon),
    ]
    assert [
        location.path_style for location in map(backups.object_storage_location, (store, amazon)) if location
    ] == [True, False]
    assert (operator.machine_target, operator.admin_host_directory) == (backups.DEFAULT_DIRECTORY, "backups")
    assert (store.machine_target, store.admin_host_directory, backups.object_storage_location(operator)) == (
        "s3://one/two",
        "",
        None,
    )


@pytest.mark.parametrize(
    ("target", "host", "path"),
    [
        ("s3://backups.example.com/prod", "s3.us-east-1.amazonaws.com", "/backups.example.com/"),
        ("s3://backups/v1.37", "backups.s3.us-east-1.amazonaws.com", "/"),
    ],
)
def test_the_host_name_of_an_aws_bucket_matches_the_wildcard_certificate(target, host, path):
    location = backups.object_storage_location(backups.BackupSettings(target=target))
    assert bucket.request_endpoint(location) == ("https", host, path)


@pytest.mark.parametrize(
    ("text", "schedule"),
    [
        ("{}", "30 3 * * *"),
        ("schedule: 6h", "6h"),
        ("schedule: off", ""),
        ("schedule: 'off'", ""),
        ("schedule: ''", ""),
    ],
)
def test_backups_are_nightly_unless_they_are_turned_off(text: str, schedule: str) -> None:
    problems: list[str] = []
    settings = decode.decode(yaml.safe_load(text), backups.BackupSettings, (), ".".join, problems)
    assert (settings.schedule, problems, list(backups.validate_settings(settings))) == (schedule, [], [])
