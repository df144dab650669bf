"""Saves a development cluster to a file, and restores such a file or a real cluster's backup.

A real cluster's keys are unavailable, so its encrypted objects and signed tokens are skipped. So are webhooks
and aggregated APIs without a running server, because they would make every write fail.
"""

import contextlib
import logging
import sqlite3
from collections import Counter
from collections.abc import Iterable, Iterator, Set
from pathlib import Path
from typing import Any, Final

from control_plane.apiserver.storage import sqlite_table, value
from control_plane.component_base.flags import UsageError
from control_plane.lib.datastore_files import archive, encryption_at_rest, entries
from control_plane.lib.files import atomic_write

log = logging.getLogger(__name__)

_TRANSIENT_PREFIXES: Final = (
    "/registry/events/",
    "/registry/masterleases/",
    "/registry/leases/kube-system/apiserver-",
)
_WEBHOOKS: Final = (
    "/registry/validatingwebhookconfigurations/",
    "/registry/mutatingwebhookconfigurations/",
)
_API_SERVICES: Final = "/registry/apiregistration.k8s.io/apiservices/"
_SECRETS: Final = "/registry/secrets/"


def save(store: Path, target: Path) -> None:
    """Copies a datastore that is no longer in use to ``target``.

    Raises: UsageError.
    """
    temp_path = target.with_name(target.name + ".part")
    try:
        temp_path.unlink(missing_ok=True)
        database = sqlite3.connect(store)
        try:
            database.execute("VACUUM INTO ?", (str(temp_path),))
        finally:
            database.close()
        temp_path.chmod(0o600)
        atomic_write.replace(temp_path, target)
    except (OSError, sqlite3.Error) as error:
        raise UsageError(f"cannot save the cluster to {target} (--save-to): {error}") from error


def restore(source: str, store: Path, routed_services: Set[tuple[str, str]], *, keeps_sealed: bool) -> None:
    """Fills a new datastore from a snapshot or backup.

    ``routed_services`` lists the Services that are routed to a server. ``keeps_sealed`` means that the API
    server has the encryption keys.

    Raises: UsageError.
    """
    if store.exists():
        raise UsageError(
            f"{store.parent} (--data-dir) already contains a cluster, but --restore-from starts a new one"
        )
    skipped_counts: Counter[str] = Counter()
    table = sqlite_table.Table(store, "OFF")
    try:
        with _open_backup_entries(source) as backup_entries:
            for key, content in backup_entries:
                reason = _skip_reason(key, content, routed_services, keeps_sealed=keeps_sealed)
                if reason:
                    skipped_counts[reason] += 1
                else:
                    table.create(key, content, 0.0)
        table.commit()
    except (sqlite3.Error, ValueError) as error:
        raise UsageError(f"cannot restore {source} (--restore-from): {error}") from error
    finally:
        table.close()
    for reason, count in skipped_counts.items():
        log.warning("%s: omitted %d %s", source, count, reason)


@contextlib.contextmanager
def _open_backup_entries(source: str) -> Iterator[entries.Entries]:
    try:
        with (
            archive.open_backup(Path(source)) as backup,
            entries.open_datastore(backup.data) as backup_entries,
        ):
            yield backup_entries
    except OSError as error:
        raise UsageError(f"cannot read {source} (--restore-from): {error.strerror}") from error


def _skip_reason(
    key: str, content: bytes, routed_services: Set[tuple[str, str]], *, keeps_sealed: bool
) -> str:
    """Returns why an object is skipped, or an empty string if it is restored."""
    if key.startswith(_TRANSIENT_PREFIXES):
        return "Events and API server Leases"
    if content.startswith(encryption_at_rest.ENCRYPTED_PREFIX):
        return "" if keeps_sealed else "objects that are encrypted with an unavailable key"
    if (
        key.startswith(_SECRETS)
        and _decode_stored_object(key, content).get("type") == "kubernetes.io/service-account-token"
    ):
        return "tokens that another cluster signed"
    if key.startswith(_WEBHOOKS):
        hooks = _decode_stored_object(key, content).get("webhooks") or ()
        if not _are_all_services_routed((hook.get("clientConfig") or {} for hook in hooks), routed_services):
            return "webhook configurations whose Services are unreachable"
    if key.startswith(_API_SERVICES):
        spec = _decode_stored_object(key, content).get("spec") or {}
        if not _are_all_services_routed((spec,), routed_services):
            return "APIServices whose servers are unavailable"
    return ""


def _decode_stored_object(key: str, content: bytes) -> dict[str, Any]:
    return value.decode(key, content)


def _are_all_services_routed(
    client_configs: Iterable[dict[str, Any]], routed_services: Set[tuple[str, str]]
) -> bool:
    services = [config["service"] for config in client_configs if config.get("service")]
    return all((service.get("namespace"), service.get("name")) in routed_services for service in services)
