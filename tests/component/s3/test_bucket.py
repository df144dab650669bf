"""Uploads to and downloads from an S3 server that checks credentials and uses TLS with its own CA."""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from control_plane.lib import backup_target
from control_plane.lib.s3 import bucket, credentials, signature
from tests.component.cloud_controller_manager.aws_world import REGION, AwsServer

PART = 5 << 20
"""The smallest that a store takes, but for the last one."""


@pytest.fixture(scope="module")
def server(pki: Any, tmp_path_factory: pytest.TempPathFactory) -> Iterator[AwsServer]:
    with pytest.MonkeyPatch.context() as environment:
        environment.setenv("MOTO_S3_DEFAULT_MAX_KEYS", "3")
        server = AwsServer(tmp_path_factory.mktemp("s3"), tls=pki)
    server.client("s3").create_bucket(
        Bucket="backups", CreateBucketConfiguration={"LocationConstraint": REGION}
    )
    yield server
    server.stop()


@pytest.fixture
def bucket_location(server: AwsServer, pki: Any) -> bucket.Location:
    return bucket.Location(
        url="s3://backups/production",
        endpoint=server.url,
        region=REGION,
        path_style=True,
        ca=Path(pki.cafile).read_text(),
        credentials=signature.Credentials(access_key="testing", secret_key="testing"),
    )


@pytest.mark.parametrize("size", [0, 5, PART, 2 * PART + 1])
def test_s3_upload_and_download_round_trip_any_size(
    bucket_location: bucket.Location, tmp_path: Path, size: int
) -> None:
    store = bucket.Bucket(bucket_location, part=PART)
    source, downloaded = tmp_path / "sent", tmp_path / "back"
    source.write_bytes(os.urandom(size))
    store.put(source, "one.tar")
    assert store.list_names() == ["one.tar"]
    store.get("one.tar", downloaded)
    assert downloaded.read_bytes() == source.read_bytes()
    store.delete("one.tar")
    assert store.list_names() == []


def test_s3_listing_pages_through_only_files_under_prefix(
    bucket_location: bucket.Location, server: AwsServer
) -> None:
    s3_client, names = server.client("s3"), [str(number) for number in range(7)]
    for key in ("other", "production/deeper/x", *(f"production/{name}" for name in names)):
        s3_client.put_object(Bucket="backups", Key=key, Body=b"")
    assert bucket.Bucket(bucket_location).list_names() == names
    assert "other" in bucket.Bucket(msgspec.structs.replace(bucket_location, url="s3://backups")).list_names()


@pytest.mark.parametrize("is_versioned", [True, False])
def test_pruning_reports_that_a_versioned_bucket_keeps_the_data(bucket_location, server, is_versioned):
    s3_client, name = server.client("s3"), f"versioned-{is_versioned}".lower()
    s3_client.create_bucket(Bucket=name, CreateBucketConfiguration={"LocationConstraint": REGION})
    if is_versioned:
        s3_client.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
    s3_client.put_object(Bucket=name, Key="old.tar", Body=b"data")
    target = backup_target.ObjectStorage(msgspec.structs.replace(bucket_location, url=f"s3://{name}"))
    assert target.delete("old.tar") == is_versioned
    assert target.names() == []


@pytest.mark.parametrize("kind", ["directory", "bucket"])
def test_both_kinds_of_target_store_list_read_and_delete_alike(bucket_location, tmp_path, kind):
    url = f"{bucket_location.url}/contract" if kind == "bucket" else str(tmp_path / "target")
    target = backup_target.create(url, msgspec.to_builtins(bucket_location))
    assert target.names() == []
    target.write("volumes/a/config", [b"one", b"two"])
    (file := tmp_path / "shop.tar").write_bytes(b"backup")
    target.move_in(file)
    assert not file.exists() and target.names() == ["shop.tar"]
    assert target.location("shop.tar") == f"{url}/shop.tar"
    assert target.sizes("volumes") == {"a/config": 6}
    assert backup_target.read(target, "shop.tar") == b"backup"
    assert not target.delete("shop.tar")
    with pytest.raises(FileNotFoundError):
        target.size("shop.tar")


def test_s3_errors_are_reported_in_one_line(bucket_location: bucket.Location, tmp_path: Path) -> None:
    missing = bucket.Bucket(msgspec.structs.replace(bucket_location, url="s3://missing"))
    with pytest.raises(bucket.StoreError, match=r"^s3://missing: 404 NoSuchBucket: .+$"):
        missing.list_names()
    bucket_without_ca = bucket.Bucket(msgspec.structs.replace(bucket_location, ca=""))
    with pytest.raises(bucket.StoreError, match="certificate verify failed"):
        bucket_without_ca.list_names()


def test_unreachable_s3_endpoint_is_tried_three_times(bucket_location: bucket.Location) -> None:
    pauses: list[float] = []
    unreachable = msgspec.structs.replace(bucket_location, endpoint="https://127.0.0.1:1")
    with pytest.raises(
        bucket.StoreError, match=r"^s3://backups/production: 127.0.0.1:1: Connection refused$"
    ):
        bucket.Bucket(unreachable, pause=pauses.append).list_names()
    assert pauses == [1.0, 5.0]


def test_ec2_instance_uses_its_iam_role_credentials(tmp_path: Path) -> None:
    server = AwsServer(tmp_path)
    try:
        role_credentials = credentials.from_instance_role({credentials.ENDPOINT: server.url})
    finally:
        server.stop()
    assert role_credentials.access_key and role_credentials.secret_key and role_credentials.token
    with pytest.raises(credentials.NoCredentials):
        credentials.from_instance_role({credentials.DISABLED: "true"})


def test_bucket_is_virtual_hosted_unless_path_style_is_set() -> None:
    location = bucket.Location(url="s3://one/two", region="eu-west-1")
    assert bucket.request_endpoint(location) == ("https", "one.s3.eu-west-1.amazonaws.com", "/")
    custom = bucket.Location(url="s3://one/two", endpoint="http://store:9000/s3/", path_style=True)
    assert bucket.request_endpoint(custom) == ("http", "store:9000", "/s3/one/")
