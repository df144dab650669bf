"""Scheduled backups: the machines take and record them, prune old ones and report failures."""

import datetime
import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec
import pytest

from control_plane.lib.datastore_files import archive, entries, listing
from control_plane.lib.s3 import bucket, credentials, signature
from control_plane.services.backup import inspection
from tests.component.cloud_controller_manager.aws_world import REGION, AwsServer
from tests.component.live_apiserver import RunningServer

_ROOT = Path(__file__).parents[3]
RECORD = "/api/v1/namespaces/kube-system/configmaps/kubeforge-last-backup"


@pytest.fixture
def run(launch: Any, etcd: Any, tmp_path: Path) -> BackupRunner:
    """A backup run against a running cluster whose etcd has one key."""
    server: RunningServer = launch()
    with etcd.channel(etcd.members[0]) as channel:
        channel.unary_unary("/etcdserverpb.KV/Put")(b"\x0a\x04/key\x12\x05value", timeout=10)
    keys = tmp_path / "keys"
    keys.write_bytes(b"sealed")
    return BackupRunner(
        server.admin,
        (
            f"--kubeconfig={server.kubeconfig()}",
            "--cluster-name=one",
            "--keep=1",
            f"--sealed-keys={keys}",
            f"--etcd-servers={etcd.endpoints[0]}",
            f"--etcd-cafile={etcd.pki.cafile}",
            f"--etcd-certfile={etcd.pki.certfile}",
            f"--etcd-keyfile={etcd.pki.keyfile}",
        ),
    )


class BackupRunner:
    """Calls the program as a machine's timer does."""

    def __init__(self, admin: Any, flags: Sequence[str]) -> None:
        self.admin, self._flags = admin, flags

    def __call__(self, machine: str, *extra_args: str) -> int:
        command = (sys.executable, "-m", "control_plane.services.backup", f"--hostname-override={machine}")
        environment = {**os.environ, credentials.DISABLED: "true"}
        result = subprocess.run(
            [*command, *self._flags, *extra_args], cwd=_ROOT, check=False, timeout=60, env=environment
        )
        return result.returncode


def marker_of(backup_name: str) -> str:
    """The hidden file beside a backup of the tests' etcd, which has no namespaces."""
    return f".{backup_name}.e3b0c44298fc1c14"


def test_scheduled_backup_is_stored_once_prunes_old_files_and_reports_failure(
    run: BackupRunner, tmp_path: Path
) -> None:
    admin, target = run.admin, tmp_path / "backups"
    directory = f"--target={target}"
    target.mkdir()
    old, foreign = target / "one-20200101-000000.tar", target / "one-more-20200101-000000.tar"
    for file in (old, foreign, target / marker_of(old.name)):
        file.touch()
    assert run("m1", directory) == run("m2", directory) == 0  # As on a shared mount.
    (backup_file,) = set(target.glob("*.tar")) - {foreign}
    assert backup_file != old
    with archive.open_backup(backup_file) as backup, entries.open_datastore(backup.data) as stored_entries:
        assert backup.manifest is not None and backup.manifest.store == "etcd"
        assert (list(stored_entries), backup.keys) == ([("/key", b"value")], b"sealed")
    assert admin.get(RECORD).json["data"]["file"] == f"m2:{backup_file}"

    assert run("m1", directory, f"--datastore=sqlite://{tmp_path}/none") == 1
    record = admin.get(RECORD).json["data"]
    assert record["operator"] == "m2" and record["failed"] and "none" in record["reason"]
    (event,) = (
        event
        for event in admin.get("/api/v1/namespaces/default/events").json["items"]
        if event["reason"] == "BackupFailed"
    )
    assert (event["type"], event["involvedObject"]["name"]) == ("Warning", "m1")
    assert set(target.iterdir()) == {
        backup_file,
        target / marker_of(backup_file.name),
        foreign,
        target / ".one.lock",
    }


def test_each_machine_keeps_its_own_backup_of_a_run(run: BackupRunner, tmp_path: Path) -> None:
    for machine in ("m1", "m2"):
        assert run(machine, f"--target={tmp_path / machine}") == 0
        assert len(list((tmp_path / machine).glob("*.tar"))) == 1


def test_scheduled_backup_uploads_to_s3(run: BackupRunner, tmp_path: Path) -> None:
    server = AwsServer(tmp_path)
    try:
        s3 = server.client("s3")
        s3.create_bucket(Bucket="backups", CreateBucketConfiguration={"LocationConstraint": REGION})
        for name in ("one-20200101-000000.tar", marker_of("one-20200101-000000.tar"), "other"):
            s3.put_object(Bucket="backups", Key=f"here/{name}", Body=b"")
        location = bucket.Location(
            url="s3://backups/here",
            endpoint=server.url,
            region=REGION,
            path_style=True,
            credentials=signature.Credentials(access_key="testing", secret_key="testing"),
        )
        config = tmp_path / "store.json"
        config.write_bytes(msgspec.json.encode(location))
        flags = ("--target=s3://backups/here", f"--store-config={config}")
        assert run("m1", *flags) == run("m2", *flags) == 0
        backup_file = run.admin.get(RECORD).json["data"]["file"]
        store = bucket.Bucket(location)
        name = backup_file.removeprefix("s3://backups/here/")
        assert store.list_names() == [marker_of(name), name, "other"]
        downloaded = tmp_path / "back"
        store.get(backup_file.rpartition("/")[2], downloaded)
        with archive.open_backup(downloaded) as backup, entries.open_datastore(backup.data) as stored_entries:
            assert list(stored_entries) == [("/key", b"value")]

        now, url = datetime.datetime.now(datetime.UTC), "s3://backups/here"
        found = inspection.describe_target(url, config, tmp_path, "one", "m2", now)
        assert found.file == backup_file and found.manifest and found.manifest.machine == "m1"
        s3.put_object(Bucket="backups", Key=f"here/{name}", Body=downloaded.read_bytes()[:4096])
        assert inspection.describe_target(url, config, tmp_path, "one", "m2", now).damage
        assert run("m1", *flags, "--prove") == 1
        assert [
            item.outcome
            for item in inspection.describe_target(url, config, tmp_path, "one", "m2", now).proofs
        ] == ["failed"]
        assert '"failed":{' in run.admin.get(RECORD).json["data"]["proof"]

        (tmp_path / listing.REQUEST_FILE).touch()  # The other machine's Lease does not stop this run.
        assert run("m2", "--target=s3://missing", flags[1], f"--state-directory={tmp_path}") == 1
        assert "s3://missing: 404 NoSuchBucket" in run.admin.get(RECORD).json["data"]["reason"]
    finally:
        server.stop()
