"""Reads the memory of HAProxy's unit, and never blames an object for a lack of memory."""

from __future__ import annotations

import pytest

from control_plane.node.gateway import agent, haproxy_memory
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
