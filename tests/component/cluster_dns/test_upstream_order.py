"""Which upstream name server answers, when they know different names."""

import contextlib

import dns.message
import dns.rcode
import pytest
from dns.rcode import NOTIMP, NXDOMAIN, REFUSED, SERVFAIL

from control_plane.lib.clock import FakeClock
from control_plane.services.cluster_dns.forward import Forwarder
from tests.component.cluster_dns.name_server import name_server


@pytest.mark.parametrize(
    ("answers", "expected"),
    [
        pytest.param(("192.0.2.1", NXDOMAIN), "192.0.2.1", id="local-server-before-a-public-one"),
        pytest.param((NXDOMAIN, "192.0.2.2"), "NXDOMAIN", id="blocked-name-stays-blocked"),
        pytest.param((REFUSED, SERVFAIL, NOTIMP, "192.0.2.4"), "192.0.2.4", id="errors-are-skipped"),
        pytest.param((SERVFAIL, REFUSED), "REFUSED", id="last-error-is-relayed"),
    ],
)
async def test_upstream_servers_are_asked_in_order_until_one_answers(
    answers: tuple[str | dns.rcode.Rcode, ...], expected: str
) -> None:
    with contextlib.ExitStack() as stack:
        forwarder = Forwarder(tuple(stack.enter_context(name_server(item)) for item in answers), FakeClock())
        for number in range(20):
            response = await forwarder.forward(dns.message.make_query(f"nas{number}.example", "A"))
            assert response is not None
            assert (str(response.answer[0][0]) if response.answer else response.rcode().name) == expected
