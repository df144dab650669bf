"""Reports what has changed since the last message, and records that only once the receiver has it.

A ConfigMap lists the reported failures for all machines. That of a machine's own backup is recorded in a
file instead, because it has to be sent while the API is down too.
"""

import asyncio
import datetime
import logging
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Final

import msgspec

from control_plane.api import errors, meta
from control_plane.api.resources import CONFIG_MAPS
from control_plane.client.rest import Client, Unavailable
from control_plane.lib.datastore_files import record
from control_plane.lib.files import atomic_write
from control_plane.services.notifier import failures, webhook

log = logging.getLogger(__name__)

CONFIG_MAP: Final = "kubeforge-notifications"
_CLAIM_TIME: Final = datetime.timedelta(minutes=4)
"""How long other machines wait for one that is sending. It is longer than the unit may run."""


class Configuration(msgspec.Struct, frozen=True, kw_only=True):
    url: str
    proxy: str = ""
    cluster: str
    machine: str
    sources: failures.Sources = failures.Sources()
    kubeconfig: str = "/etc/kubernetes/admin.conf"
    state_directory: str = "/var/lib/kubeforge/notifier"


def changes(reported: Collection[str], failing: Mapping[str, str]) -> list[webhook.Event]:
    """A failure whose reason changes is still the same failure. Pure."""
    return [
        *(webhook.Event("failed", name, failing[name]) for name in sorted(failing) if name not in reported),
        *(webhook.Event("resolved", name) for name in sorted(reported) if name not in failing),
    ]


async def run(client: Client, config: Configuration, now: datetime.datetime) -> None:
    """Raises: webhook.DeliveryError, after which the next run sends the same; OSError."""
    try:
        await _report_cluster(client, config, now)
    except (Unavailable, errors.StatusError) as error:
        log.warning("only this machine's backup is checked, because the API has failed: %s", error)
        await asyncio.to_thread(_report_own_backup, config, is_api_available=False)
    else:
        await asyncio.to_thread(_report_own_backup, config, is_api_available=True)


def _send(config: Configuration, events: Sequence[webhook.Event]) -> None:
    webhook.post(config.url, config.proxy, webhook.format_body(config.cluster, events))
    for event in events:
        log.info("reported as %s: %s", event.status, event.subject)


def _report_own_backup(config: Configuration, *, is_api_available: bool) -> None:
    marker, subject = Path(config.state_directory, "backup-failed"), f"backup on {config.machine}"
    if config.sources.is_shared and is_api_available and not marker.exists():
        return  # The ConfigMap has it, whichever machine has taken the backup.
    if (reason := failures.own_backup_failure(config.sources) if config.sources.backups else "") is None:
        return
    if events := changes([subject] if marker.exists() else [], {subject: reason} if reason else {}):
        _send(config, events)
        if reason:
            atomic_write.write(marker, b"", mode=0o600)
        else:
            marker.unlink()


async def _report_cluster(client: Client, config: Configuration, now: datetime.datetime) -> None:
    config_map = await failures.read_config_map(client, CONFIG_MAP)
    data, failing = config_map.get("data") or {}, await failures.in_cluster(client, config.sources)
    reported = data.get("reported", "").splitlines()
    is_claimed = data.get("sending") and abs(now - meta.parse_time(data["sending"])) < _CLAIM_TIME
    if is_claimed or not (events := changes(reported, failing)):
        return
    claim = {"data": {**data, "sending": meta.format_time(now)}}
    try:
        if config_map:
            await client.update(CONFIG_MAPS, config_map | claim)
        else:
            await client.create(CONFIG_MAPS, {"metadata": {"name": CONFIG_MAP}} | claim, record.NAMESPACE)
    except errors.StatusError as error:
        if errors.is_conflict(error) or errors.is_already_exists(error):
            return
        raise
    try:
        await asyncio.to_thread(_send, config, events)
        reported = sorted(failing)
    finally:
        patch = {"data": {"sending": None, "reported": "\n".join(reported)}}
        await client.patch(CONFIG_MAPS, CONFIG_MAP, patch, record.NAMESPACE)
