"""When a slow call makes the API server look for another etcd member."""

import asyncio
import ssl
from unittest.mock import AsyncMock, Mock

import pytest

from control_plane.apiserver.storage import etcd_members


@pytest.mark.parametrize(
    ("tick_times", "is_suspected"),
    [
        pytest.param([100.1, 100.2, 100.3, 100.4], False, id="slow-member"),
        pytest.param([100.1, 100.2, 100.3, 100.4, 100.5], True, id="silent-member"),
        pytest.param([101, 102], False, id="busy-loop"),
        pytest.param([101, 102, 103, 104, 105], True, id="busy-loop-and-silent-member"),
    ],
)
async def test_member_is_not_suspected_for_the_delays_of_our_own_event_loop(
    monkeypatch: pytest.MonkeyPatch, tick_times: list[float], is_suspected: bool
) -> None:
    members, start_selection = etcd_members.Members([], ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)), Mock()
    members.current = Mock(in_flight_calls={object(): 100.05})
    members._loop = Mock(time=Mock(side_effect=[*tick_times, asyncio.CancelledError]))
    monkeypatch.setattr(members, "_start_member_selection", start_selection)
    monkeypatch.setattr(etcd_members, "asyncio", Mock(sleep=AsyncMock()))
    with pytest.raises(asyncio.CancelledError):
        await members._monitor_member()
    assert start_selection.called is is_suspected
