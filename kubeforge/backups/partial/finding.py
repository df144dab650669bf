"""Finds the backup to restore a namespace from."""

import contextlib
import datetime
import os
from collections.abc import Callable, Iterator

from control_plane.api import meta
from control_plane.lib.datastore_files import keys, retention
from control_plane.lib.datastore_files import record as backup_record
from kubeforge import api_session, errors
from kubeforge.backups import locations, record, restore_preparation
from kubeforge.backups.partial import model, reading
from kubeforge.inventory.model import Inventory
from kubeforge.state import encryption, encryption_keys
from kubeforge.state.local import ClusterState


def read(
    inventory: Inventory, state: ClusterState, file: str, namespace: str, given: keys.Keys | None = None
) -> model.Saved:
    """Read a namespace from a file, or from a backup in the target.

    Raises: errors.KubeforgeError.
    """
    with opened(inventory, state, file, given) as read_namespace:
        return read_namespace(namespace)


@contextlib.contextmanager
def opened(
    inventory: Inventory, state: ClusterState, file: str, given: keys.Keys | None = None
) -> Iterator[Callable[[str], model.Saved]]:
    """Like `read`, for several namespaces of one backup."""
    known = restore_preparation.parse_keys(encryption_keys.read_with_retired(state))
    known = known.also_reading(given) if given else known
    with contextlib.ExitStack() as stack:
        try:
            path = stack.enter_context(locations.open_local_backup(file, inventory, state))
        except OSError as error:
            raise restore_preparation.InvalidBackup(
                f"{file} cannot be downloaded: {error.strerror}", hint="set TMPDIR to use another directory"
            ) from error
        contents = stack.enter_context(restore_preparation.open_backup(path, file))
        authority = (state.pki_dir / "ca.crt").read_text()
        yield lambda namespace: reading.read(contents, namespace, known, authority)


def newest_first(inventory: Inventory, state: ClusterState, warn: Callable[[str], None]) -> list[str]:
    """Return the scheduled backups, and the last manual one if this computer has it."""
    names, problems = locations.list_backups(inventory, state)
    for problem in problems:
        warn(f"newer backups may be missing: {problem}")
    times: dict[str, datetime.datetime] = {name: retention.time_of(name) for name in names}
    if manual := api_session.run(state, record.read_manual_backup, doing="looking for backups"):
        # The record has only the minute, and a copied file has a later time.
        end_of_minute = backup_record.to_unix_seconds(manual.time) + 60
        seconds = min(os.path.getmtime(manual.file), end_of_minute)
        times[manual.file] = datetime.datetime.fromtimestamp(seconds, datetime.UTC)
    return sorted(times, key=times.__getitem__)[::-1]


def lacks(saved: model.Saved, request: model.Request) -> Iterator[str]:
    """Yield what a request names, and a backup does not have. What is encrypted may be there."""
    namespace = saved.objects.get(model.key_for(model.NAMESPACE, request.namespace))
    if meta.is_deleting(namespace or {}):
        yield f"the namespace {request.namespace}, which was being deleted"
    elif not namespace and not saved.unreadable:
        yield f"the namespace {request.namespace}"
    else:
        for name in request.names:
            is_there = any(not meta.is_deleting(saved.objects[key]) for key in saved.matching(name))
            if not is_there and not _unreadable(saved, name):
                yield f"{name} in the namespace {request.namespace}"


def _unreadable(saved: model.Saved, name: str) -> list[str]:
    ending = f"/{name.partition('/')[2]}"
    return [] if saved.matching(name) else [key for key in saved.unreadable if key.endswith(ending)]


def find(
    inventory: Inventory,
    state: ClusterState,
    request: model.Request,
    file: str,
    given: keys.Keys | None,
    warn: Callable[[str], None],
) -> model.Saved:
    """Read `file`, or else the newest backup that has all of a request.

    A damaged backup is an error, because only the administrator can decide that older data will do.

    Raises: errors.KubeforgeError.
    """
    missing, names = list[str](), [file] if file else newest_first(inventory, state, warn)
    for name in names:
        saved = read(inventory, state, name, request.namespace, given)
        if not (missing := list(lacks(saved, request))):
            _require_readable(saved, request)
            return saved
    subject = f"{file} does not have" if file else "no backup has"
    raise errors.ConfigError(
        [f"{subject} {item}" for item in missing] or ["there are no backups"],
        hint="nothing was changed; name a backup from: kubeforge backup --list",
    )


def _require_readable(saved: model.Saved, request: model.Request) -> None:
    needed = [key for name in request.names for key in _unreadable(saved, name)]
    if not request.names and not (request.without_unreadable and saved.objects):
        needed = list(saved.unreadable)
    if needed and saved.key_error:
        raise errors.StateError(
            f"the keys in {saved.file} cannot be read, because {saved.key_error}",
            hint=f"nothing was changed; {encryption.HINT}",
        )
    if needed:
        raise restore_preparation.InvalidBackup(
            f"no key decrypts {len(needed)} of the objects in {saved.file}, such as {needed[0]}",
            hint="nothing was changed; pass the old cluster's pki/encryption.yaml with --keys, or omit the "
            "objects with --without-unreadable",
        )
