"""Restart, backup and key rotation with the realistic data set on real etcd.

``KUBEFORGE_DATASET_SCALE=1 pytest -s`` runs it at full scale and prints the time of each step.
``KUBEFORGE_DATASET_SECRETS`` sets the scale of the Secrets separately.
"""

import asyncio
import contextlib
import hashlib
import os
import re
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from control_plane.api import meta, protobuf
from control_plane.client.config import load_kubeconfig
from control_plane.client.rest import Client
from control_plane.lib.datastore_files import archive, entries, snapshot
from control_plane.lib.datastore_files.keys import Keys
from kubeforge.rotation import credential_renewal
from tests.component.apiserver.running_server import Launcher, RunningServer
from tests.component.apiserver.storage.encryption_config import etcd_flags, key_config, write_config
from tests.component.conftest import Etcd
from tests.support import dataset

SCALE = os.environ.get("KUBEFORGE_DATASET_SCALE")
DATA = dataset.Dataset(scale=float(SCALE or 0.002))
#: By default, just more than one page of the backend.
SECRETS = dataset.Dataset(scale=float(os.environ.get("KUBEFORGE_DATASET_SECRETS") or SCALE or 0.4))


@contextlib.contextmanager
def timed_step(name: str) -> Iterator[None]:
    started = time.monotonic()
    yield
    print(f"{name}: {time.monotonic() - started:.1f} s")


def resource_usage_summary(server: RunningServer) -> str:
    process = Path(f"/proc/{server.process.pid}")
    ticks = sum(map(int, (process / "stat").read_text().rpartition(")")[2].split()[11:13]))
    peak = re.findall(r"VmHWM:\s*(\d+)", (process / "status").read_text())[0]
    return f"API server: {ticks / os.sysconf('SC_CLK_TCK'):.1f} s of CPU, {int(peak) >> 10} MiB at most"


def digest(secret: dataset.Object) -> tuple[str, str]:
    return secret["metadata"]["name"], hashlib.sha256(secret["data"]["release"].encode()).hexdigest()


async def rewrite_secrets(server: RunningServer) -> int:
    async with Client(load_kubeconfig(str(server.kubeconfig()))) as api:
        return await credential_renewal.rewrite_secrets(api)


def assert_short_forms_match_secrets(server: RunningServer) -> None:
    """The table and the metadata are built without reading the Secrets' values."""
    path = f"/api/v1/namespaces/{dataset.NAMESPACES[0]}/secrets"
    secrets = server.admin.get(path).json["items"]
    assert secrets
    table = server.admin.get(path, Accept="application/json;as=Table;v=v1;g=meta.k8s.io").json
    assert [(row["cells"][1:3], row["object"]["metadata"]) for row in table["rows"]] == [
        ([secret["type"], len(secret["data"])], secret["metadata"]) for secret in secrets
    ]
    accept = f"{protobuf.MEDIA_TYPE};as=PartialObjectMetadataList;v=v1;g=meta.k8s.io"
    listing = server.admin.get(path, Accept=accept).body
    kind = meta.GroupVersionKind("", "v1", "Secret")
    for secret in secrets:
        assert protobuf.encode_bare_message({"metadata": secret["metadata"]}, kind) in listing


@pytest.mark.real_start
def test_realistic_data_survives_restart_key_rotation_and_backup(
    launch: Launcher, etcd: Etcd, tmp_path: Path
) -> None:
    config = tmp_path / "encryption.yaml"

    def start(*names: str) -> RunningServer:
        write_config(config, (["secrets"], [{"secretbox": key_config(*names)}]))
        return launch(**etcd_flags(etcd), encryption_provider_config=str(config))

    expected = dict(map(digest, SECRETS.helm_secrets()))
    server = start("key1")
    with timed_step("create"):
        parts = (
            DATA.namespaces(),
            SECRETS.helm_secrets(),
            DATA.crds(),
            DATA.pods(),
            DATA.service_with_endpoints(),
        )
        dataset.load(server.admin.post, *parts)
    server.stop()

    with timed_step("restart"):
        server = start("key2", "key1")
    print(resource_usage_summary(server))
    pods = server.admin.get("/api/v1/pods?limit=1").json
    assert 1 + pods["metadata"]["remainingItemCount"] == sum(1 for _ in DATA.pods())
    assert_short_forms_match_secrets(server)
    with timed_step("rotate"):
        assert asyncio.run(rewrite_secrets(server)) == len(expected)
    print(resource_usage_summary(server))
    server.stop()

    data, backup, pki = tmp_path / "snapshot", tmp_path / "backup.tar", etcd.pki
    with timed_step("back up"):
        source = snapshot.Source(
            endpoints=etcd.endpoints, ca=pki.cafile, certificate=pki.certfile, key=pki.keyfile
        )
        snapshot.save(source, data)
        archive.write(backup, archive.Manifest(), data, b"")
    print(f"backup: {backup.stat().st_size >> 20} MiB")
    data.unlink()

    write_config(config, (["secrets"], [{"secretbox": key_config("key2")}]))
    new_key_only = Keys(config.read_text())
    with (
        timed_step("read the backup"),
        archive.open_backup(backup) as backup_archive,
        entries.open_datastore(backup_archive.data) as values,
    ):
        secrets = (
            new_key_only.decrypt(key, value) for key, value in values if key.startswith("/registry/secrets/")
        )
        assert dict(digest(entries.decode(plaintext or b"")) for plaintext in secrets) == expected
    backup.unlink()
