"""When the virtual IP moves, clients learn at once that their connections to the old holder are gone."""

import contextlib
import socket
import ssl
from collections.abc import Iterator

import pytest

from tests.component.haproxy.balancers import running_network
from tests.component.network.vrrp_machines import Network
from tests.support.waiting import eventually

PORT = 8443


def connect(network: Network) -> ssl.SSLSocket:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    connection = network.client.space.call(lambda: socket.create_connection((network.virtual_ip, PORT), 20))
    return context.wrap_socket(connection)


@contextlib.contextmanager
def closed_afterwards(network: Network) -> Iterator[None]:
    """The connection is idle, like a watch, so the new holder has nothing to reset."""
    with eventually(lambda: connect(network), "a connection", passing=(OSError,)) as connection:
        yield
        with contextlib.suppress(ConnectionError):
            assert connection.recv(1) == b""


@pytest.mark.parametrize("bind_address", [pytest.param("10.77.0.100", marks=pytest.mark.tier3), "*"])
def test_holder_closes_its_connections_when_it_stops_and_when_it_is_preempted(tmp_path, bind_address) -> None:
    with running_network(
        tmp_path, haproxy_bind_address=bind_address, haproxy_bind_port=PORT, keepalived_port=PORT
    ) as network:
        first, second, _ = network.machines
        network.wait_for_holder(first)
        with closed_afterwards(network):
            first.stop("keepalived")
        network.wait_for_holder(second)
        with closed_afterwards(network):
            first.start_keepalived((first.directory / "keepalived.conf").read_text())
            network.wait_for_holder(first)
