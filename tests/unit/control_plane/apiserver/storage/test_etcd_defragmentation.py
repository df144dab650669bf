"""When a full etcd is defragmented. Version 3.3 is simulated: it does not report `dbSizeInUse`."""

from typing import Any

from control_plane.apiserver.storage import etcd_defragmentation
from control_plane.apiserver.storage.etcd_members import Response
from control_plane.apiserver.storage.proto import etcd_pb2 as pb
from control_plane.lib.clock import FakeClock


class OldEtcd:
    def __init__(self) -> None:
        self.revision, self.size, self.used, self.quota = 5, 100, 100, 100
        self.alarm = True
        self.defragmented = 0
        self.reports_use = False

    async def call(self, method: str, request: Any, **options: Any) -> Response:
        if method == "alarm" and request.action == pb.AlarmRequest.DEACTIVATE:
            self.alarm = False
        if method == "txn":
            self.alarm = self.size >= self.quota
        if method == "range":
            return Response(pb.RangeResponse(header=pb.ResponseHeader(revision=self.revision)), False)
        return Response(pb.AlarmResponse(alarms=[pb.AlarmMember(alarm=pb.NOSPACE)] * self.alarm), False)

    async def of_each(self, method: str, request: Any, timeout: float) -> list[Any]:
        if method == "defragment":
            self.defragmented += 1
            self.size = self.used
        return [pb.StatusResponse(dbSize=self.size, dbSizeInUse=self.used if self.reports_use else 0)]


async def run_space_checks(etcd: Any, seconds: int, *, deleting: bool = False) -> str:
    """Check every ten seconds, as the API server does; return the last result."""
    clock = FakeClock()
    backoff = etcd_defragmentation.RecoveryPacer(clock)
    for _ in range(seconds // 10):
        problem = await etcd_defragmentation.recover_space(etcd, backoff)
        etcd.revision += deleting
        await clock.advance(10)
    return problem


async def test_full_etcd_without_deletions_is_defragmented_once() -> None:
    etcd = OldEtcd()
    assert await run_space_checks(etcd, 3600) == etcd_defragmentation.OUT_OF_SPACE_MESSAGE
    assert etcd.defragmented == 1


async def test_slow_deletions_trigger_defragmentation_with_backoff() -> None:
    etcd = OldEtcd()
    await run_space_checks(etcd, 3600, deleting=True)
    assert 1 < etcd.defragmented <= 10


async def test_full_etcd_recovers_once_enough_is_deleted() -> None:
    etcd = OldEtcd()
    etcd.used = 50
    assert await run_space_checks(etcd, 10) == ""


async def test_etcd_without_free_pages_recovers_from_nospace_after_quota_increase() -> None:
    etcd = OldEtcd()
    etcd.reports_use = True
    assert await run_space_checks(etcd, 60) == etcd_defragmentation.OUT_OF_SPACE_MESSAGE
    etcd.quota = 200
    assert (await run_space_checks(etcd, 10), etcd.defragmented) == ("", 0)
