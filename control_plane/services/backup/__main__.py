"""Entry point of cluster-backup, which takes or proves one backup as root, or describes the target."""

import asyncio
import datetime
import sys
from pathlib import Path

import msgspec

from control_plane import GIT_VERSION
from control_plane.client.config import ConfigError, load_kubeconfig
from control_plane.client.rest import Client
from control_plane.component_base import logs
from control_plane.component_base.flags import Flag, FlagSet, UsageError, Values
from control_plane.lib import backup_target
from control_plane.lib.datastore_files import snapshot
from control_plane.services.backup import inspection, run
lazy from control_plane.services.backup import proof

FLAG_SET = FlagSet(
    "cluster-backup",
    (
        Flag("kubeconfig", "string", "", "path to the kubeconfig for the API server"),
        Flag("hostname-override", "string", "", "this machine's node name (default: the host name)"),
        Flag(
            "cluster-name", "string", "kubernetes", "the cluster's name, used as the prefix of backup names"
        ),
        Flag("target", "string", "", "directory for the backups, or s3://bucket/prefix"),
        Flag("store-config", "string", "", "file with the connection settings for the object storage"),
        Flag("keep", "int", 7, "number of backups to keep"),
        Flag("sealed-keys", "string", "", "file with the passphrase-protected encryption keys of Secrets"),
        Flag("list", "bool", False, "describe the newest backup in the target as JSON, and take none"),
        Flag("prove", "bool", False, "prove the newest backup in the target, and take none"),
        Flag("proof-unit", "string", "", "the systemd unit to start after a backup"),
        Flag(
            "encryption-provider-config",
            "string",
            "/etc/kubernetes/pki/encryption.yaml",
            "the keys with which a proof decrypts",
        ),
        Flag("service-cluster-ip-range", "string", "", "the Service CIDRs for a proof's API server"),
        Flag("state-directory", "string", "", "directory for the installer's requests and the last failure"),
        Flag("datastore-timeout", "duration", 0.0, "how long to wait for a datastore that is unavailable"),
        Flag("datastore", "string", "", "the SQLite datastore, as sqlite:///path"),
        Flag("etcd-servers", "strings", (), "etcd URLs"),
        Flag("etcd-cafile", "string", "", "CA certificate for etcd"),
        Flag("etcd-certfile", "string", "", "client certificate for etcd"),
        Flag("etcd-keyfile", "string", "", "key of the client certificate for etcd"),
    ),
)


def settings_from_flags(values: Values) -> run.Settings:
    """Builds the backup settings from the flags.

    Raises: UsageError.
    """
    for name in ("state-directory" if values.get_bool("list") else "kubeconfig", "target"):
        if not values.get_string(name):
            raise UsageError(f"--{name} must be specified")
    return run.Settings(
        cluster=values.get_string("cluster-name"),
        machine=values.node_name(),
        target=values.get_string("target"),
        store=Path(values.get_string("store-config")),
        keep=max(1, values.get_int("keep")),
        keys=Path(values.get_string("sealed-keys")),
        state_directory=Path(directory) if (directory := values.get_string("state-directory")) else None,
        datastore_timeout=values.get_duration_seconds("datastore-timeout"),
        proof_unit=values.get_string("proof-unit"),
        source=snapshot.Source(
            sqlite=values.get_string("datastore").removeprefix("sqlite://"),
            endpoints=values.get_string_list("etcd-servers"),
            ca=values.get_string("etcd-cafile"),
            certificate=values.get_string("etcd-certfile"),
            key=values.get_string("etcd-keyfile"),
        ),
    )


async def _run_backup(values: Values) -> bool:
    try:
        config = load_kubeconfig(values.get_string("kubeconfig"))
    except ConfigError as error:
        raise UsageError(str(error)) from error
    async with Client(config, user_agent=run.LEASE) as client:
        if values.get_bool("prove"):
            return await _prove(client, values)
        return await run.run(client, settings_from_flags(values), datetime.datetime.now(datetime.UTC))


async def _prove(client: Client, values: Values) -> bool:
    """Returns False if the last verdict is a failure."""
    settings = proof.Settings(
        settings_from_flags(values),
        Path(values.get_string("encryption-provider-config")),
        values.get_string("service-cluster-ip-range"),
    )
    try:
        results = await asyncio.to_thread(proof.prove_newest, settings)
    except backup_target.FAILURES as error:
        raise UsageError(f"the proof cannot use the backup target: {error}") from error
    await proof.publish(client, settings.backups, results)
    return not (results and results[-1].outcome == "failed")


def describe_target(settings: run.Settings) -> str:
    """Returns the output of --list."""
    assert settings.state_directory
    now = datetime.datetime.now(datetime.UTC)
    found = inspection.describe_target(
        settings.target, settings.store, settings.state_directory, settings.cluster, settings.machine, now
    )
    return msgspec.json.encode(found).decode()


def main() -> None:
    values = FLAG_SET.parse_or_exit(sys.argv[1:], GIT_VERSION, settings_from_flags)
    if values.get_bool("list"):
        print(describe_target(settings_from_flags(values)))
        return
    logs.start(values)
    try:
        raise SystemExit(0 if asyncio.run(_run_backup(values)) else 1)
    except UsageError as error:
        print(f"Error: {error}", file=sys.stderr)
        raise SystemExit(1) from None


if __name__ == "__main__":
    main()
