"""Following the journal through journalctl."""

import asyncio
import json

from control_plane.lib.clock import FakeClock
from control_plane.node.log_shipper import journal
from tests.support.waiting import wait_until


async def test_journal_reader_stops_while_it_has_a_backlog(monkeypatch) -> None:
    entry = json.dumps({"MESSAGE": "x" * 50_000, "__CURSOR": "c", "__REALTIME_TIMESTAMP": "1"})
    start_process, processes = asyncio.create_subprocess_exec, []

    async def start_endless_journal(*_, **options):
        processes.append(await start_process("yes", entry, **options))
        return processes[0]

    monkeypatch.setattr(asyncio, "create_subprocess_exec", start_endless_journal)
    task = asyncio.create_task(journal.Journal(["kubelet"], "", FakeClock()).run())
    await wait_until(lambda: processes and processes[0].stdout._paused)
    task.cancel()
    await asyncio.wait([task], timeout=10)
    assert task.cancelled()
