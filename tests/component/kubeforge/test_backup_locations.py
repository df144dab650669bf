"""The admin host reads machines' backups from object storage by their `backup --list` names."""

from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from control_plane.apiserver.storage import sqlite_table
from control_plane.lib.datastore_files import archive
from kubeforge.cli import main
from tests.component.cloud_controller_manager.aws_world import REGION, AwsServer

NAMES = [f"one-2026120{day}-030000.tar" for day in (1, 2)]


@pytest.fixture
def server(tmp_path: Path) -> Iterator[AwsServer]:
    server = AwsServer(tmp_path)
    yield server
    server.stop()


def test_s3_backups_are_listed_and_verified(
    server: AwsServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    s3_client = server.client("s3")
    s3_client.create_bucket(Bucket="backups", CreateBucketConfiguration={"LocationConstraint": REGION})
    data, saved = tmp_path / "state.db", tmp_path / "saved.tar"
    table = sqlite_table.Table(data)
    table.create("/registry/configmaps/default/a", b"{}\n", 0)
    table.commit()
    table.close()
    archive.write(saved, archive.Manifest(cluster="one", time="2026-12-02T03:00:00Z"), data, b"")
    for name in (*NAMES, "other.tar"):
        s3_client.upload_file(str(saved), "backups", f"here/{name}")

    s3 = {"endpoint": server.url, "region": REGION, "access_key": "testing", "secret_key": "testing"}
    settings = {"name": "one", "backup": {"target": "s3://backups/here", "s3": s3}}
    hosts = {"cp1": {"ansible_host": "127.0.0.1"}}
    inventory = {"all": {"vars": {"kubeforge": settings}, "children": {"control_plane": {"hosts": hosts}}}}
    monkeypatch.chdir(tmp_path)
    Path("inventory.yml").write_text(yaml.safe_dump(inventory))

    assert main.run(["backup", "--list"]) == 0
    urls = capsys.readouterr().out.split()
    assert urls == [f"s3://backups/here/{name}" for name in NAMES]
    for name in (urls[1], NAMES[1]):
        assert main.run(["backup", "--verify", name]) == 0
        output = capsys.readouterr().out
        assert f"{name} is intact: cluster one" in output and "1 objects" in output
    assert main.run(["backup", "--verify", "missing.tar"]) == 7
    assert "404 NoSuchKey" in capsys.readouterr().err
    assert main.run(["backup", "--verify", "s3://elsewhere/here/x.tar"]) == 3
    assert "the file s3://elsewhere/here/x.tar does not exist" in capsys.readouterr().err
