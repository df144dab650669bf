"""Saves the datastore to a file, and restores it from one.

`save` writes `file` from the running datastore. `prepare` restores `file` next to the live data, and `switch`
swaps the two while the datastore is stopped. The old data stays on the machine.

`changes` is a file of new values by key (base64, or null to delete). SQLite gets them in `prepare`. etcd gets
them through `change`, after it starts and before any client uses it.

`prepare` raises the data's revision to `revision` and compacts it. A client that resumes a watch from before
the restore then gets an error and lists again, instead of keeping its stale cache.

Source: etcd.io/docs/v3.6/op-guide/recovery (restoring with revision bump).
"""

from __future__ import annotations

import base64
import hashlib
import http.client
import json
import os
import shutil
import sqlite3
import time
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote import snapshot, systemd
from ansible_collections.kubeforge.machine.plugins.remote.bolt import record_compaction
from ansible_collections.kubeforge.machine.plugins.remote.etcdctl import PKI, run_etcdutl, tls_context
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

RECORD = "/var/lib/kubeforge/kube-apiserver"
"""Where the API server records that its datastore had data, and that it has found it empty."""
OPERATIONS = 100
"""etcd limits a transaction to 128 operations and 1.5 MiB."""
BYTES = 512 * 1024
QUORUM_SECONDS = 60
ETCD = "127.0.0.1:2379"


def describe_etcd(file: str) -> dict[str, Any]:
    """Return the revision of a snapshot; its checksum is checked when it is restored."""
    status = json.loads(run_etcdutl("snapshot", "status", file, "--write-out=json"))
    return {"revision": status["revision"]}


def describe_sqlite(file: str) -> dict[str, Any]:
    """Check the integrity of a SQLite copy, and return its revision."""
    try:
        with closing(sqlite3.connect(f"file:{file}?mode=ro", uri=True)) as database:
            (check_result,) = database.execute("PRAGMA quick_check(1)").fetchone()
            if check_result != "ok":
                raise Failure(f"the file is damaged: {check_result}")
            (revision,) = database.execute("SELECT max(revision) FROM changes").fetchone()
    except sqlite3.Error as error:
        raise Failure(f"the file is not a copy of the SQLite datastore: {error}") from error
    return {"revision": revision}


def save_snapshot(params: dict[str, Any]) -> dict[str, Any]:
    """Write a snapshot of the running datastore, owned by the owner of its directory."""
    file = params["file"]
    os.close(os.open(file, os.O_WRONLY | os.O_CREAT, 0o600))
    member = snapshot.Source(
        endpoints=(f"https://{ETCD}",),
        ca=f"{PKI}/ca.crt",
        certificate=f"{PKI}/healthcheck-client.crt",
        key=f"{PKI}/healthcheck-client.key",
    )
    is_etcd = params["store"] == "etcd"
    try:
        snapshot.save(member if is_etcd else snapshot.Source(sqlite=params["data"]), Path(file))
    except snapshot.SnapshotError as error:
        raise Failure(f"cannot take a snapshot: {error}") from error
    result = describe_etcd(file) if is_etcd else describe_sqlite(file)
    owner = os.stat(os.path.dirname(file))
    os.chmod(file, 0o600)
    os.chown(file, owner.st_uid, owner.st_gid)
    return result | fingerprint(file)


def fingerprint(file: str) -> dict[str, Any]:
    """Return what lets the admin host find the file in a download and check it."""
    digest = hashlib.sha256()
    with open(file, "rb") as stream:
        header = stream.read(64)
        digest.update(header)
        while chunk := stream.read(1 << 20):
            digest.update(chunk)
        return {"size": stream.tell(), "head": header.hex(), "sha256": digest.hexdigest()}


def live_and_staged_paths(params: dict[str, Any]) -> tuple[str, str]:
    """Return the paths of the live data and of the staged data, which is on the same disk."""
    data = params["data"]
    if params["store"] == "etcd":
        return f"{data}/member", f"{data}/restored/member"
    return data, f"{data}.restored"


def inspect_restore_support(params: dict[str, Any]) -> dict[str, Any]:
    """Return how `stage_restored_data` can raise the revision on this machine."""
    is_supported = params["store"] == "sqlite" or "--bump-revision" in run_etcdutl(
        "snapshot", "restore", "--help"
    )
    return {"changed": False, "can_raise_revision": True, "needs_edit": not is_supported}


def raise_sqlite_revision(file: str, revision: int) -> None:
    """Compact all history at `revision` or later. The API server continues from the compacted revision."""
    with closing(sqlite3.connect(file)) as database, database:
        database.execute(
            "INSERT OR REPLACE INTO facts SELECT 'compacted', max(?, coalesce(max(revision), 0)) "
            "FROM changes",
            (revision,),
        )
        database.execute(
            "DELETE FROM changes WHERE deleted OR revision NOT IN "
            "(SELECT max(revision) FROM changes GROUP BY key)"
        )


def stage_restored_data(params: dict[str, Any]) -> dict[str, Any]:
    """Restore the file to the staging path."""
    file, owner, new_path = params["file"], params["owner"], live_and_staged_paths(params)[1]
    revision = params.get("revision")
    if params["store"] == "sqlite":
        result = describe_sqlite(file)
        # SQLite would apply the journal of an interrupted restore to the new copy.
        for suffix in ("-wal", "-shm", "-journal"):
            with suppress(FileNotFoundError):
                os.unlink(new_path + suffix)
        shutil.copyfile(file, new_path)
        write_changes_to_sqlite(new_path, read_changes(params), revision or 0)
        if revision:
            raise_sqlite_revision(new_path, revision)
        os.chmod(new_path, 0o600)
        shutil.chown(new_path, owner, owner)
        return result
    result = describe_etcd(file)
    directory = os.path.dirname(new_path)
    shutil.rmtree(directory, ignore_errors=True)
    increase = max(1, revision - result["revision"]) if revision else 0
    edits = increase and (params.get("edit") or inspect_restore_support(params)["needs_edit"])
    bump_args = (f"--bump-revision={increase}", "--mark-compacted") if increase and not edits else ()
    run_etcdutl("snapshot", "restore", file, f"--data-dir={directory}", *bump_args, *params["member"])
    if edits:
        record_compaction(f"{new_path}/snap/db", result["revision"] + increase)
    for parent, _, names in os.walk(directory):
        for path in (parent, *(os.path.join(parent, name) for name in names)):
            shutil.chown(path, owner, owner)
    return result


def stage_renumbered_data(params: dict[str, Any]) -> dict[str, Any]:
    """Stage the running datastore's own data with a raised revision."""
    save_snapshot(params)
    return stage_restored_data(params)


def read_changes(params: dict[str, Any]) -> dict[str, bytes | None]:
    """Return new values by key, None for those to delete."""
    if not params.get("changes"):
        return {}
    with open(params["changes"], "rb") as file:
        encoded_changes: dict[str, str | None] = json.load(file)
    return {key: None if value is None else base64.b64decode(value) for key, value in encoded_changes.items()}


def write_changes_to_sqlite(file: str, changes: dict[str, bytes | None], first_revision: int = 0) -> None:
    """Write the changes as the API server would, each with a new revision.

    A client could take an object for unchanged if the replaced data had used that revision for it too.
    """
    latest_query = (
        "SELECT revision, create_revision, expires, deleted FROM changes WHERE key = ? "
        "ORDER BY revision DESC LIMIT 1"
    )
    with closing(sqlite3.connect(file)) as database, database:
        for key, value in changes.items():
            (revision,) = database.execute("SELECT max(revision) + 1 FROM changes").fetchone()
            revision = max(revision, first_revision)
            row = database.execute(latest_query, (key,)).fetchone()
            previous_revision, create_revision, expires = (
                row[:3] if row and not row[3] else (0, revision, None)
            )
            database.execute(
                "INSERT INTO changes VALUES (?, ?, ?, ?, ?, ?, ?)",
                (revision, key, value or b"", value is None, create_revision, previous_revision, expires),
            )


def write_changes_to_etcd(changes: dict[str, bytes | None]) -> None:
    """Write the changes through etcd's JSON gateway, as values may be any bytes."""
    batch: list[dict[str, Any]] = []
    size = 0
    for key, value in changes.items():
        name = base64.b64encode(key.encode()).decode()
        if value is None:
            operation: dict[str, Any] = {"requestDeleteRange": {"key": name}}
        else:
            operation = {"requestPut": {"key": name, "value": base64.b64encode(value).decode()}}
        if batch and (len(batch) == OPERATIONS or size + len(value or b"") > BYTES):
            run_etcd_transaction(batch)
            batch, size = [], 0
        batch.append(operation)
        size += len(value or b"")
    if batch:
        run_etcd_transaction(batch)


def run_etcd_transaction(operations: list[dict[str, Any]]) -> None:
    """Apply the operations in one transaction, waiting for members that have just started."""
    context = tls_context()
    content = json.dumps({"success": operations})
    deadline = time.monotonic() + QUORUM_SECONDS
    while True:
        problem = ""
        for version in snapshot.GATEWAYS:
            try:
                with closing(http.client.HTTPSConnection(ETCD, timeout=30, context=context)) as connection:
                    connection.request("POST", f"/{version}/kv/txn", content)
                    response = connection.getresponse()
                    body = response.read().decode(errors="replace")
            except OSError as error:
                problem = str(error)
                break
            if response.status == 200:
                return
            if response.status != 404:
                problem = body
        if time.monotonic() > deadline:
            raise Failure(f"etcd rejects the data: {problem}")
        time.sleep(0.5)


def apply_key_changes(params: dict[str, Any]) -> dict[str, Any]:
    """Write the changes into the running etcd."""
    changes = read_changes(params)
    write_changes_to_etcd(changes)
    return {"count": len(changes)}


def _move_aside(data: str, label: str) -> str:
    backup = f"{data}.{label}-{time.strftime('%Y%m%d-%H%M%S')}"
    # SQLite finds a database's WAL by its file name.
    for suffix in ("", "-wal", "-shm"):
        if os.path.exists(data + suffix):
            os.rename(data + suffix, backup + suffix)
    return backup


def abandon_lost_data(params: dict[str, Any]) -> dict[str, Any]:
    """Stop the API server, and let it start with an empty datastore. A SQLite file's remains are kept."""
    is_running = systemd.show("kube-apiserver").get("ActiveState") in systemd.RUNNING
    if is_running and (error := systemd.systemctl("stop", "kube-apiserver")):
        raise Failure(error)
    if params["store"] == "sqlite":
        _move_aside(params["data"], "before-start-empty")
    for name in ("had-data", "empty"):
        with suppress(FileNotFoundError):
            os.unlink(f"{RECORD}/{name}")
    return {}


def activate_staged_data(params: dict[str, Any]) -> dict[str, Any]:
    """Replace the live data with the staged data, and return where the old data is kept."""
    data, new_path = live_and_staged_paths(params)
    if not os.path.exists(new_path):
        raise Failure(
            f"the restored data {new_path} is missing, so {data} is unchanged; run the restore again"
        )
    backup = _move_aside(data, "before-restore")
    os.rename(new_path, data)
    with suppress(FileNotFoundError):  # `up` must be able to finish a restore that stops here.
        os.unlink(f"{RECORD}/empty")
    if params["store"] == "etcd":
        os.rmdir(os.path.dirname(new_path))
    return {"kept": backup}


def run(params: dict[str, Any], check: bool) -> dict[str, Any]:
    """Do the operation; check mode does nothing."""
    if params["operation"] == "inspect":
        return inspect_restore_support(params)
    if check:
        return {"changed": params["operation"] != "save"}
    operation = {
        "save": save_snapshot,
        "prepare": stage_restored_data,
        "renumber": stage_renumbered_data,
        "switch": activate_staged_data,
        "change": apply_key_changes,
        "abandon": abandon_lost_data,
    }[params["operation"]]
    return {"changed": params["operation"] != "save"} | operation(params)
