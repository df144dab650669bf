"""The API's virtual IP leaves a holder that clients cannot use, but not for another machine's fault."""

import contextlib
import itertools
import math
import socket
import ssl
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.component import netns
from tests.component.haproxy.balancers import running_network
from tests.component.network.vrrp_machines import Machine, Network
from tests.support.waiting import eventually

#: Sends 1 Mbit/s to the discard port of the address in its argument, for at most two minutes.
_TRAFFIC = """
import contextlib, socket, sys, time
sender = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
start = time.monotonic()
for number in range(12000):
    with contextlib.suppress(OSError):
        sender.sendto(bytes(1250), (sys.argv[1], 9))
    time.sleep(max(0, start + number / 100 - time.monotonic()))
"""
#: A response that takes longer has waited in the queue of `congested`. Only tier 3 has that fault.
_UNCONGESTED_SECONDS = 0.3
type Fault = Callable[[Network, Machine], contextlib.AbstractContextManager[None]]


@contextlib.contextmanager
def congested(network: Network, machine: Machine) -> Iterator[None]:
    root = ("dev", "eth0", "root")
    machine.space.exec(
        "tc", "qdisc", "add", *root, "tbf", "rate", "500kbit", "burst", "8kb", "latency", "400ms"
    )
    machine.start("traffic", sys.executable, "-c", _TRAFFIC, network.client.address)
    try:
        yield
    finally:
        machine.stop("traffic")
        machine.space.exec("tc", "qdisc", "delete", *root)


FAULTS: dict[str, Fault] = {
    "inbound-port": lambda _, machine: machine.dropping_packets(incoming='iifname "eth0" tcp dport 6443'),
    "congested": congested,
    "outbound-port": lambda _, machine: machine.dropping_packets(outgoing="tcp dport 6443"),
    "no-virtual-ip": lambda network, machine: machine.dropping_packets(
        outgoing=f"ip daddr {network.virtual_ip}"
    ),
}


class Client:
    """Makes requests through the virtual IP, each on a new connection, and counts the timely responses."""

    def __init__(self, network: Network, ca_file: Path, limit: float) -> None:
        self._limit = limit
        self.successes: list[float] = []
        self.stopped = threading.Event()
        self._network, self._context = network, ssl.create_default_context(cafile=ca_file)

    def run(self) -> None:
        with netns.enter_namespace(self._network.client.space):
            while not self.stopped.wait(0.1):
                with contextlib.suppress(OSError):
                    self._request()

    def _request(self) -> None:
        # The kernel accepts a connection at once, but HAProxy and the server may have to wait for a CPU.
        with socket.create_connection((self._network.virtual_ip, 6443), 1) as connection:
            connection.settimeout(10 if self._limit == math.inf else 1)
            with self._context.wrap_socket(connection, server_hostname="kubernetes") as stream:
                started = time.monotonic()
                stream.sendall(b"GET /readyz HTTP/1.1\r\n\r\n")
                if b" 200 " in stream.recv(1024) and time.monotonic() - started < self._limit:
                    self.successes.append(time.monotonic())

    def wait_for(self, count: int) -> None:
        goal = len(self.successes) + count
        eventually(lambda: len(self.successes) >= goal, f"{count} more requests", 120)


@contextlib.contextmanager
def started(directory: Path, count: int, *, has_congestion: bool) -> Iterator[tuple[Network, Client]]:
    limit = _UNCONGESTED_SECONDS if has_congestion else math.inf
    with running_network(directory, count) as network:
        network.wait_for_holder(network.machines[0])
        client = Client(network, directory / "kubernetes-ca.crt", limit)
        thread = threading.Thread(target=client.run)
        thread.start()
        try:
            client.wait_for(30)
            network.wait_for_holder(network.machines[0])
            yield network, client
        finally:
            client.stopped.set()
            thread.join()


@pytest.mark.parametrize(
    ("fault", "count"),
    [
        ("inbound-port", 3),
        *(
            pytest.param(*case, marks=pytest.mark.tier3)
            for case in (("congested", 3), ("inbound-port", 2), ("congested", 2))
        ),
    ],
)
def test_virtual_ip_leaves_a_holder_that_clients_cannot_use(tmp_path: Path, fault: str, count: int) -> None:
    with started(tmp_path, count, has_congestion=fault == "congested") as (network, client):
        first, *others = network.machines
        client.successes[:] = [time.monotonic()]
        with FAULTS[fault](network, first):
            network.wait_for_holder(*others)
            states = len(first.vrrp_states())
            client.wait_for(60)
            assert "MASTER" not in first.vrrp_states()[states:]
        gap = max(later - earlier for earlier, later in itertools.pairwise(client.successes))
        print(f"{fault}, {count} load balancers: the longest gap between responses was {gap:.1f} s")


@pytest.mark.tier3
@pytest.mark.parametrize("count", [3, 2])
def test_fault_of_another_machine_does_not_move_the_virtual_ip(tmp_path: Path, count: int) -> None:
    with started(tmp_path, count, has_congestion=True) as (network, client):
        first, second, *_ = network.machines
        states = first.vrrp_states()
        for name, fault in FAULTS.items():
            with fault(network, second):
                client.wait_for(50)
            assert (network.vip_holders(), first.vrrp_states()) == ([first.name], states), name
            client.wait_for(10)
