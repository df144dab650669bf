"""Runs the real cluster-backup on a stand-in machine's SQLite. It only does not report to the API."""

import contextlib
import datetime
import re
import shlex

from control_plane.lib.datastore_files import listing
from control_plane.services.backup import __main__ as cluster_backup
from control_plane.services.backup import run
from kubeforge.backups.scheduled import STATE_DIRECTORY
from tests.interruptions.machines import UNITS, Machine

DIRECTORY = "var/backups/kubeforge"
_UNIT = f"{UNITS}/cluster-backup.service"


def _settings(machine: Machine, flags: list[str]) -> run.Settings:
    local_flags = [re.sub(r"=(sqlite://)?/", rf"=\1{machine.root}/", flag, count=1) for flag in flags]
    return cluster_backup.settings_from_flags(cluster_backup.FLAG_SET.parse(local_flags))


def run_timer(machine: Machine, now: datetime.datetime | None = None) -> None:
    """Start the service with the flags of its unit, as its timer does at `now`."""
    flags = re.findall(r"^  (--\S+)", machine.read(_UNIT), re.MULTILINE)
    flags = [flag for flag in flags if not flag.startswith("--datastore-timeout")]
    with contextlib.suppress(*run.FAILURES):
        run.take_and_record(_settings(machine, flags), now or datetime.datetime.now(datetime.UTC))


def back_up(machine: Machine, match: re.Match[str], stdin: bytes) -> None:
    machine.write(f"{STATE_DIRECTORY}/{listing.SETUP_FILE}", f"{match[1]}\n")
    if "systemctl start" in match.string:
        run_timer(machine)


def describe_target(machine: Machine, match: re.Match[str]) -> str:
    if STATE_DIRECTORY not in machine.read(_UNIT):
        return list_directory(machine, match[2])
    return cluster_backup.describe_target(_settings(machine, shlex.split(match[1]))).replace(
        str(machine.root), ""
    )


def list_directory(machine: Machine, directory: str) -> str:
    return "".join(f"{path.name}\n" for path in sorted(machine.path(directory).glob("*")))
