"""Which of the kernel's route changes make the network agent restore the pod routes."""

import contextlib
import socket

import pytest

from control_plane.node.network import pod_routes, route_watch
from tests.component.network.node_machines import machines as machines

POD_ROUTE = f"10.245.2.0/24 via 10.232.0.2 proto {pod_routes.PROTOCOL}"


@pytest.mark.parametrize(
    ("commands", "needs_sync"),
    [
        ([f"route del {POD_ROUTE}"], True),
        (["address del 10.232.0.1/24 dev eth0", "address add 10.232.0.1/24 dev eth0"], True),
        (["address add fd00:99::1/64 dev eth0 nodad"], True),
        (
            [f"route replace {POD_ROUTE}", "route add 10.9.0.0/24 via 10.232.0.9", "route del 10.9.0.0/24"],
            False,
        ),
        (["link add pod type veth peer name host", "link set pod up", "link set host up"], False),
    ],
)
def test_only_lost_routes_and_new_networks_need_a_sync(machines, commands, needs_sync):
    space = machines[1][0].space
    space.ip(f"route add {POD_ROUTE}")
    with space.call(route_watch.open_socket) as sock:
        space.ip(*commands)
        datagrams = []
        with contextlib.suppress(BlockingIOError):
            datagrams.extend(iter(lambda: sock.recv(1 << 16, socket.MSG_DONTWAIT), b""))
    assert any(map(route_watch.affects_pod_routes, datagrams)) == needs_sync
