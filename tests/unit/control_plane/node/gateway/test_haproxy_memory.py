"""Reads the memory of HAProxy's unit, and never blames an object for a lack of memory."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from control_plane.lib.clock import FakeClock
from control_plane.node.gateway import agent, haproxy_config, haproxy_memory, haproxy_process
from control_plane.node.gateway.haproxy_process import ConfigTooLarge

V2 = {"memory.current": "700\n", "memory.stat": "anon 400\nactive_file 100\ninactive_file 150\n"}


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        pytest.param(V2 | {"memory.max": "1000\n"}, (1000, 450), id="limited"),
        pytest.param(V2 | {"memory.max": "max\n"}, None, id="unlimited"),
        pytest.param({}, None, id="no-memory-controller"),
    ],
)
def test_unit_memory_leaves_out_the_page_cache(tmp_path, files, expected):
    group = tmp_path / "sys/fs/cgroup/system.slice/gateway-haproxy.service"
    for directory in (group, tmp_path / "proc/7"):
        directory.mkdir(parents=True)
    (tmp_path / "proc/7/cgroup").write_text("0::/system.slice/gateway-haproxy.service\n")
    for name, text in files.items():
        (group / name).write_text(text)
    assert haproxy_memory.unit_memory("7", tmp_path) == expected


@pytest.mark.parametrize("limit", [128 << 20, 4 << 30])
def test_largest_process_leaves_memory_for_an_equal_successor(limit):
    needed = haproxy_memory.needed_for_reload(haproxy_memory.UnitMemory(limit, 0).largest_process)
    assert needed <= haproxy_memory.UnitMemory(limit, needed).available


def test_failed_allocation_is_not_treated_as_an_invalid_object():
    with pytest.raises(ConfigTooLarge), agent._treat_errors_as_rejection():
        raise MemoryError


@pytest.mark.parametrize("used", [20 << 20, 220 << 20])
def test_files_that_were_validated_before_haproxy_started_are_held_to_its_limit(tmp_path, monkeypatch, used):
    """After a reboot, the gateway can be ready first. Only ``ConfigTooLarge`` makes it reduce the budget."""
    memory = haproxy_memory.UnitMemory(500 << 20, used)
    monkeypatch.setattr(haproxy_memory, "unit_memory", {"7": memory}.get)
    monkeypatch.setattr(haproxy_memory, "available_for_check", lambda: 400 << 20)
    monkeypatch.setattr(haproxy_memory, "run_within", AsyncMock(return_value=250 << 20))
    monkeypatch.setattr(haproxy_process, "_send_command", AsyncMock(return_value="7 master 0\n# workers\n"))
    process = haproxy_process.Process(tmp_path, tmp_path / "admin", tmp_path / "master", FakeClock())
    files = haproxy_config.Files("whole-budget", {haproxy_config.CONFIG: b""})
    asyncio.run(process.install_config(files))
    with pytest.raises(ConfigTooLarge, match="unit gateway-haproxy: it needs more than 173 MiB"):
        asyncio.run(process.prepare_reload(files))


@pytest.mark.parametrize(("used", "fits"), [(440 << 20, True), (490 << 20, False)])
def test_a_reload_may_use_the_reserve_if_no_old_process_can_be_stopped(tmp_path, monkeypatch, used, fits):
    """HAProxy can keep its heap after a traffic spike, and only a reload frees that."""
    memory = haproxy_memory.UnitMemory(500 << 20, used)
    monkeypatch.setattr(haproxy_memory, "unit_memory", {"7": memory}.get)
    monkeypatch.setattr(haproxy_memory, "run_within", AsyncMock(return_value=10 << 20))
    monkeypatch.setattr(haproxy_process, "_send_command", AsyncMock(return_value="7 master 0\n# workers\n"))
    process = haproxy_process.Process(tmp_path, tmp_path / "admin", tmp_path / "master", FakeClock())
    reload = process.prepare_reload(haproxy_config.Files("small", {haproxy_config.CONFIG: b""}))
    if fits:
        assert asyncio.run(reload)
    else:
        with pytest.raises(haproxy_process.NotEnoughMemory, match="leaves 10 of 500 MiB"):
            asyncio.run(reload)
