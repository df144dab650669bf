"""Which backlogs wait, and which are dropped, when clients leave responses unread."""

import asyncio

import pytest

from control_plane.api import limits
from control_plane.apiserver.filters.unread_responses import client_of
from control_plane.lib.http.core.unsent_output import UNNAMED, UnsentOutput


class Backlog:
    def __init__(self, size: int) -> None:
        self.held_bytes, self.lost, self.read_at = size, False, 0.0

    def abort(self) -> None:
        self.lost = True


class Server:
    def __init__(self) -> None:
        self.now = 0.0
        self.output = UnsentOutput(lambda: self.now)

    def queue(self, client: str, mebibytes: int) -> Backlog:
        self.now += 0.001
        backlog = Backlog(mebibytes * limits.MIB)
        self.output.record(backlog, client, backlog.held_bytes)
        return backlog

    def wait_out_stalled_readers(self, *still_reading: Backlog) -> None:
        self.now += limits.STALLED_READER_SECONDS + 1
        for backlog in still_reading:
            backlog.read_at = self.now
        self.output.sweep()


def test_unnamed_clients_lose_their_stalest_backlogs_at_once_and_never_wait() -> None:
    server = Server()
    backlogs = [server.queue(UNNAMED, 1) for _ in range(200)]
    kept = [backlog for backlog in backlogs if not backlog.lost]
    assert 16 <= len(kept) <= 32 and kept == backlogs[-len(kept) :]
    assert not server.output.is_full(UNNAMED)


@pytest.mark.parametrize("client", [UNNAMED, "ana"])
def test_huge_response_is_kept_only_while_it_is_being_read(client: str) -> None:
    server = Server()
    read, unread = server.queue(client, 500), server.queue(client, 500)
    server.wait_out_stalled_readers(read)
    assert not read.lost and unread.lost


def test_paused_reader_within_its_share_is_kept() -> None:
    server = Server()
    paused = server.queue("bob", 2)
    flood = [server.queue("ana", 1) for _ in range(1000)]
    assert sum(not backlog.lost for backlog in flood) <= 128
    server.wait_out_stalled_readers()
    assert not paused.lost and not server.output.is_full("bob")
    assert sum(not backlog.lost for backlog in flood) == 64


def test_many_users_together_keep_no_more_than_the_total() -> None:
    server = Server()
    backlogs = [server.queue(f"user-{number % 32}", 1) for number in range(1024)]
    assert server.output.is_full("user-0")
    server.wait_out_stalled_readers()
    assert sum(backlog.held_bytes for backlog in backlogs if not backlog.lost) <= limits.UNSENT_BYTES


async def test_writers_of_a_full_client_continue_in_order_once_it_reads() -> None:
    server, order = Server(), []
    backlog = server.queue("ana", 65)

    async def write(number: int) -> None:
        await server.output.wait("ana")
        order.append(number)

    async with asyncio.TaskGroup() as group:
        for number in range(3):
            group.create_task(write(number))
        await asyncio.sleep(0)
        assert order == []
        backlog.held_bytes = 0
        server.output.sweep()
    assert order == [0, 1, 2] and not backlog.lost
    server.output.sweep()
    assert server.output.accounts == {}


def test_service_accounts_of_a_tenant_share_one_budget() -> None:
    assert client_of("system:serviceaccount:a:x") == client_of("system:serviceaccount:a:y")
    assert client_of("system:serviceaccount:a:x") != client_of("system:serviceaccount:b:x")
    assert client_of("system:serviceaccount:kube-system:x") != client_of(
        "system:serviceaccount:kube-system:y"
    )
    assert client_of("system:anonymous") == UNNAMED
