"""A backup is proved by a real API server, and its failures reach a webhook once."""

import asyncio
import base64
import datetime
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from control_plane.api import node_storage
from control_plane.client.config import load_kubeconfig
from control_plane.client.rest import Client
from control_plane.component_base import disk_reserve
from control_plane.lib.datastore_files import archive, keys, listing, proofs, snapshot
from control_plane.lib.volume_copies import records
from control_plane.node.certificate_renewal import __main__ as renewal
from control_plane.services.backup import inspection, proof, run
from control_plane.services.notifier import failures, webhook
from control_plane.services.notifier import run as notifier
from kubeforge.backups import health, scheduled
from kubeforge.config import backups
from tests.component.apiserver.storage.encryption_config import KEYS, etcd_flags, key_config, write_config
from tests.support.notification_receiver import Receiver, receiving

FIRST_KEY, OTHER_KEY, *_ = KEYS


@pytest.fixture
def receiver() -> Iterator[Receiver]:
    with receiving() as server:
        yield server


def with_client(kubeconfig: Path, work: Any) -> Any:
    async def call() -> Any:
        async with Client(load_kubeconfig(str(kubeconfig)), "test") as client:
            return await work(client)

    return asyncio.run(call())


def notify(kubeconfig: Path, receiver: Receiver, directory: Path, *machines: str) -> list[tuple[str, str]]:
    """Runs the notifier on all machines at once."""
    configs = []
    for machine in machines:
        (state := directory / machine).mkdir(exist_ok=True)
        sources = failures.Sources(volumes=True, backup_state=str(state), backup_unit="absent.service")
        configs.append(
            notifier.Configuration(
                url=receiver.url, cluster="one", machine=machine, sources=sources, state_directory=str(state)
            )
        )
    now = datetime.datetime.now(datetime.UTC)
    with_client(kubeconfig, lambda api: asyncio.gather(*(notifier.run(api, item, now) for item in configs)))
    return receiver.take()


def test_lost_key_fails_the_proof_keeps_older_backups_and_is_reported_once(
    launch: Any, etcd: Any, receiver: Receiver, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def configure(name: str) -> str:
        return write_config(config, (["secrets"], [{"aesgcm": key_config(name)}]))

    def back_up(hours_ago: int) -> None:
        time = datetime.datetime.now(datetime.UTC) - datetime.timedelta(hours=hours_ago)
        assert with_client(kubeconfig, lambda api: run.run(api, settings, time))

    def prove() -> health.Report:
        results = proof.prove_newest(proof.Settings(settings, config, "10.96.0.0/12"))
        with_client(kubeconfig, lambda api: proof.publish(api, settings, results))
        return judge()

    def judge() -> health.Report:
        now = datetime.datetime.now(datetime.UTC)
        found = inspection.describe_target(str(target), tmp_path, tmp_path, "one", "m1", now)
        views = [scheduled.View("m1", msgspec.json.decode(msgspec.json.encode(found), type=listing.Listing))]
        return health.judge(backups.BackupSettings(schedule="0 3 29 2 *"), views, state_keys)

    config, target = tmp_path / "encryption.yaml", tmp_path / "backups"
    server = launch(**etcd_flags(etcd), encryption_provider_config=configure(FIRST_KEY))
    kubeconfig, state_keys = server.kubeconfig(), keys.Keys(config.read_text())
    secret = {"metadata": {"name": "db"}, "stringData": {"password": "hunter2"}}
    assert server.admin.post("/api/v1/namespaces/default/secrets", secret).status == 201
    pki = etcd.pki
    source = snapshot.Source("", etcd.endpoints, str(pki.cafile), str(pki.certfile), str(pki.keyfile))
    settings = run.Settings(
        cluster="one", machine="m1", target=str(target), store=tmp_path, keep=1, keys=config, source=source
    )
    monkeypatch.setattr(disk_reserve, "free_bytes", lambda _: 0)
    back_up(4)
    assert [item.outcome for item in judge().proofs] == ["pending"] and not judge().problems
    report = prove()
    assert report.proofs[0].outcome == "incomplete" and report.warnings and not report.problems
    subject = "proof of the backup on m1"
    assert notify(kubeconfig, receiver, tmp_path, "m1") == [("failed", subject)]

    monkeypatch.setattr(disk_reserve, "free_bytes", lambda _: 1 << 30)
    (first,) = prove().proofs
    assert (first.outcome, first.detail) == ("passed", "") and first.objects > 100
    assert notify(kubeconfig, receiver, tmp_path, "m1") == [("resolved", subject)]

    configure(OTHER_KEY)
    back_up(3)
    (problem,) = prove().problems
    assert "decrypts /registry/secrets/default/db" in problem
    back_up(2)
    assert len(list(target.glob("*.tar"))) == 3 and judge().problems
    receiver.status = 500
    with pytest.raises(webhook.DeliveryError, match="HTTP 500"):
        notify(kubeconfig, receiver, tmp_path, "m1")
    receiver.status = 200
    assert notify(kubeconfig, receiver, tmp_path, "m1", "m2", "m3") == [("failed", subject)]
    assert notify(kubeconfig, receiver, tmp_path, "m1", "m2", "m3") == []

    configure(FIRST_KEY)
    newest = max(target.glob("*.tar"))
    with archive.open_backup(newest) as backup:
        archive.write(newest, msgspec.structs.replace(backup.manifest, objects=1), backup.data, backup.keys)
        assert "its manifest says 1" in prove().problems[0]
        # Release 0.7.0 wrote no count.
        archive.write(
            newest, msgspec.structs.replace(backup.manifest, objects=None), backup.data, backup.keys
        )
    assert not prove().problems and list(target.glob("*.tar")) == [newest]
    assert notify(kubeconfig, receiver, tmp_path, "m1", "m2", "m3") == [("resolved", subject)]

    with tarfile.open(newest) as tar:
        offset = tar.getmember("keys.vault").offset_data
    with newest.open("r+b") as file:
        file.seek(offset)
        file.write(b"!")
    assert "encryption keys is damaged" in prove().problems[0]

    assert server.admin.post("/api/v1/nodes", {"metadata": {"name": "w1"}}).status == 201
    (tmp_path / "kubelet.conf").write_text(server.kubeconfig("system:node:w1", "system:nodes").read_text())
    for reason, status in (("denied", "failed"), ("", "resolved")):
        asyncio.run(renewal.report_outcome(tmp_path, reason))
        assert (status, "certificate renewal on w1") in notify(kubeconfig, receiver, tmp_path, "m2")

    spec = {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}}
    spec["csi"] = {"driver": node_storage.DRIVER, "volumeHandle": "odd"}
    spec["claimRef"] = {"namespace": "shop", "name": "two\nlines"}
    failure = msgspec.json.encode(records.Failure(time=first.time, reason="full")).decode()
    metadata = {
        "name": "odd",
        "labels": {node_storage.NODE_LABEL: "w1"},
        "annotations": {records.FAILURE: failure},
    }
    assert server.admin.post("/api/v1/persistentvolumes", {"metadata": metadata, "spec": spec}).status == 201
    assert len(notify(kubeconfig, receiver, tmp_path, "m1")) == 1
    assert notify(kubeconfig, receiver, tmp_path, "m1") == []

    server.stop()
    failure_file = tmp_path / "m1" / listing.FAILURE_FILE
    failure_file.write_bytes(msgspec.json.encode(listing.Failure(first.time, "etcd is down")))
    assert notify(kubeconfig, receiver, tmp_path, "m1", "m2") == [("failed", "backup on m1")]
    assert notify(kubeconfig, receiver, tmp_path, "m1") == []
    failure_file.unlink()
    assert notify(kubeconfig, receiver, tmp_path, "m1") == [("resolved", "backup on m1")]


def test_incomplete_proof_replaces_no_verdict() -> None:
    failed = proofs.Proof(backup="a", time=datetime.datetime.now(datetime.UTC), outcome="failed")
    incomplete = msgspec.structs.replace(failed, outcome="incomplete")
    assert proofs.with_result([failed], incomplete, ["a"]) == [failed]
    assert proofs.summarize([failed, msgspec.structs.replace(incomplete, backup="b")]).failed == failed


def test_webhook_uses_the_proxy_and_never_shows_its_url(
    receiver: Receiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("no_proxy", "NO_PROXY"):
        monkeypatch.delenv(name, raising=False)
    body = webhook.format_body("one", [webhook.Event("failed", "backup", "<!channel>\nfull")])
    url = f"{receiver.url}/hook?key=s3cret"
    webhook.post(url.replace("//", "//user:word@"), receiver.url, body)
    assert receiver.requests == [(url, f"Basic {base64.b64encode(b'user:word').decode()}")]
    assert receiver.bodies[0]["text"] == "[one] FAILED: backup: &lt;!channel&gt; full"
    receiver.status = 302
    for bad_url in (url, f"{url} x"):
        with pytest.raises(webhook.DeliveryError) as raised:
            webhook.post(bad_url, "", body)
        assert "s3cret" not in str(raised.value)
