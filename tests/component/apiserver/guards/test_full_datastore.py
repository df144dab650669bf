"""A full datastore rejects writes with its own error, and accepts them again once space is free."""

import contextlib
import signal
import subprocess
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from control_plane.apiserver.storage import etcd_defragmentation, factory
from control_plane.apiserver.storage.interface import Backend
from tests.component.apiserver.running_server import Answer, Client, Launcher
from tests.component.conftest import Etcd, EtcdMember, Pki
from tests.support.waiting import eventually

pytestmark = pytest.mark.tier2  # These tests need etcd, or root to mount a tmpfs.
_MAPS = "/api/v1/namespaces/default/configmaps"


@pytest.fixture
def small_etcd(tmp_path: Path, pki: Pki) -> Iterator[Etcd]:
    etcd = Etcd([EtcdMember("small", tmp_path, pki, flags={"quota-backend-bytes": str(16 << 20)})], pki)
    try:
        etcd.start()
        etcd.wait()
        yield etcd
    finally:
        etcd.kill()


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A disk of 32 MiB."""
    directory = tmp_path / "disk"
    directory.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=32m", "small", directory], check=True)
    try:
        yield directory
    finally:
        subprocess.run(["umount", "--lazy", directory], check=True)


def etcdctl(etcd: Etcd, *arguments: str) -> str:
    """Runs etcdctl as an administrator would."""
    pki = etcd.pki
    tls = (f"--cacert={pki.cafile}", f"--cert={pki.certfile}", f"--key={pki.keyfile}")
    command = ["etcdctl", f"--endpoints={etcd.endpoints[0]}", *tls, *arguments]
    environment = {"ETCDCTL_API": "3", "PATH": "/usr/bin"}
    result = subprocess.run(command, env=environment, check=True, capture_output=True, text=True, timeout=60)
    return result.stdout


def write_until_rejected(admin: Client) -> Answer:
    """Writes until a write is rejected."""
    for number in range(40):
        body = {"metadata": {"name": f"big-{number}"}, "data": {"blob": "x" * 900_000}}
        response = admin.post(_MAPS, body)
        if response.status != 201:
            return response
    raise AssertionError("there was room for everything")


def test_full_etcd_accepts_deletions_and_recovers_automatically(launch: Launcher, small_etcd: Etcd) -> None:
    pki = small_etcd.pki
    flags: dict[str, str | None] = {
        "datastore": None,
        "etcd_servers": small_etcd.endpoints[0],
        "etcd_cafile": pki.cafile,
        "etcd_certfile": pki.certfile,
        "etcd_keyfile": pki.keyfile,
        "etcd_compaction_interval": "1s",
    }
    first = launch(**flags)
    response = write_until_rejected(first.admin)
    assert (response.status, response.json["message"]) == (500, "etcdserver: mvcc: database space exceeded")
    assert "NOSPACE" in etcdctl(small_etcd, "alarm", "list")

    # It goes on, and one that starts on the full store serves as well.
    assert first.process.poll() is None
    first.stop(signal.SIGKILL)
    admin = launch(wait=False, **flags).admin
    eventually(lambda: admin.get(f"{_MAPS}/big-0").status == 200, "an answer", passing=(OSError,))
    assert admin.request("DELETE", _MAPS).status == 200
    eventually(lambda: admin.post(_MAPS, {"metadata": {"name": "after"}}).status == 201, "room for writes")
    eventually(lambda: etcdctl(small_etcd, "alarm", "list") == "", "no alarm")
    eventually(lambda: admin.get("/readyz").status == 200, "a server that is ready")


def test_sqlite_on_full_disk_rejects_writes_until_space_is_freed(launch: Launcher, small_disk: Path) -> None:
    admin = launch(datastore=f"sqlite://{small_disk}/state.db").admin
    filler = small_disk / "filler"
    filler.write_bytes(b"x" * (20 << 20))
    response = write_until_rejected(admin)
    assert (response.status, response.json["message"]) == (500, "sqlite: database or disk is full")
    assert admin.get(f"{_MAPS}/big-0").status == 200
    filler.unlink()
    assert admin.post(_MAPS, {"metadata": {"name": "after"}}).status == 201


async def test_etcd_nospace_alarm_stays_until_quota_is_raised(small_etcd: Etcd) -> None:
    pki, (member,) = small_etcd.pki, small_etcd.members

    @contextlib.asynccontextmanager
    async def connected_backend() -> AsyncIterator[Backend]:
        backend = factory.create_backend(small_etcd.endpoints, pki.cafile, pki.certfile, pki.keyfile)
        await backend.start()
        try:
            yield backend
        finally:
            await backend.close()

    async with connected_backend() as backend:
        # How many free pages the file has depends on etcd's batching. Defragmenting them makes room again.
        keys, problem = (f"/big/{number}" for number in range(60)), ""
        while not problem:
            with pytest.raises(Exception, match="database space exceeded"):
                for key in keys:
                    await backend.create(key, bytes(900_000))
            problem = await backend.reclaim_space()
        assert problem == etcd_defragmentation.OUT_OF_SPACE_MESSAGE
    small_etcd.kill()
    member.flags["quota-backend-bytes"] = str(64 << 20)
    small_etcd.start()
    small_etcd.wait()
    async with connected_backend() as backend:
        assert await backend.reclaim_space() == ""
        await backend.create("/after", b"1")
