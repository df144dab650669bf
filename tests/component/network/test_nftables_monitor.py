"""Damage to an nftables table is distinguished from other programs' changes to their own tables."""

import asyncio
from collections.abc import Iterator

import pytest

from control_plane.component_base.nft_watch import TableWatch
from tests.component.netns import Namespace, Namespaces, run


@pytest.fixture
def space() -> Iterator[Namespace]:
    spaces = Namespaces()
    try:
        yield spaces.add("watched")
    finally:
        spaces.close()


def damage_count_for_foreign_change(space: Namespace, *lines: str) -> int:
    """How often the watch on table ``own`` fires during another program's transaction."""
    calls: list[None] = []

    async def work() -> None:
        watch = TableWatch("own", lambda: calls.append(None))
        watch.start()
        # Nobody reads meanwhile, as in a process that is busy.
        run("nft", "-f", "-", stdin="".join(f"{line}\n" for line in lines))
        await asyncio.sleep(0.05)
        watch.stop()

    space.exec("nft", "add", "table", "ip", "own")
    space.call(lambda: asyncio.run(work()))
    return len(calls)


def test_deleted_nftables_table_is_reported_as_damage(space: Namespace) -> None:
    assert damage_count_for_foreign_change(space, "delete table ip own") == 1


def test_large_change_to_other_nftables_table_is_not_reported(space: Namespace) -> None:
    elements = ", ".join(f"10.{number >> 8}.{number & 255}.1" for number in range(20_000))
    lines = (
        "add table ip other",
        "add set ip other s { type ipv4_addr; }",
        f"add element ip other s {{ {elements} }}",
    )
    assert damage_count_for_foreign_change(space, *lines) == 0


def damage_count_for_own_change(space: Namespace, script: str, *meanwhile: str) -> int:
    """How often the watch fires for its own transaction while another process runs a command."""
    calls: list[None] = []

    async def work() -> None:
        watch = TableWatch("own", lambda: calls.append(None))
        watch.start()
        apply_task = asyncio.create_task(watch.apply(script))
        await asyncio.sleep(0)
        if meanwhile:
            run(*meanwhile)
        await apply_task
        await asyncio.sleep(0.05)
        watch.stop()

    space.exec("nft", "add", "table", "ip", "own")
    space.call(lambda: asyncio.run(work()))
    return len(calls)


def test_own_nftables_changes_are_not_reported_as_damage(space: Namespace) -> None:
    assert (
        damage_count_for_own_change(space, "delete table ip own\nadd table ip own\nadd chain ip own c\n") == 0
    )
    assert damage_count_for_own_change(space, "delete chain ip own c\n") == 0


def test_table_deletion_during_own_change_is_reported(space: Namespace) -> None:
    assert (
        damage_count_for_own_change(space, "add table ip own\n", "nft", "delete", "table", "ip", "own") == 1
    )
