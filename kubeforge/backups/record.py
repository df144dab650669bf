"""Records manual backups in a ConfigMap, and reads the record of the last backup."""

import asyncio
import contextlib
import datetime
import os

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api import resources as api_resources
from control_plane.client import rest
from control_plane.lib.datastore_files import record
from kubeforge import api_session
from kubeforge.objects import builtin_objects, manifests
from kubeforge.state import identity
from kubeforge.state import local as states


async def read_last_backup(api: rest.Client) -> record.Record | None:
    try:
        config_map = await api.get(api_resources.CONFIG_MAPS, record.NAME, record.NAMESPACE)
        return record.read(config_map.get("data"))
    except api_errors.StatusError as error:
        if api_errors.is_not_found(error):
            return None
        raise


async def read_manual_backup(api: rest.Client) -> record.Record | None:
    """Return the last backup if it is a file that this computer still has."""
    last = await read_last_backup(api)
    if last and last.file.startswith("/") and await asyncio.to_thread(os.path.isfile, last.file):
        return record.Record(time=last.time, operator=last.operator, file=last.file)
    return None


def record_manual_backup(state: states.ClusterState, file: str, now: datetime.datetime) -> None:
    """Record a backup that was just made. This is skipped if the API is unavailable."""
    entry = record.Record(time=record.format_time(now), operator=identity.current_administrator(), file=file)
    config_map = {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": record.NAME, "namespace": record.NAMESPACE, "labels": manifests.MANAGED_BY},
        "data": msgspec.to_builtins(entry),
    }
    with contextlib.suppress(api_session.ApiError):
        api_session.run(state, lambda api: builtin_objects.apply_object(api, config_map))
