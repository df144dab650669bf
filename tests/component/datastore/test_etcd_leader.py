"""The API server takes etcd's leadership from a member that responds slowly."""

import asyncio
from pathlib import Path

from control_plane.apiserver.storage import etcd_leader
from control_plane.apiserver.storage.etcd_members import QUORUM_READ, Members
from control_plane.apiserver.storage.proto import etcd_pb2 as pb
from control_plane.lib.grpc.channel import client_context
from tests.chaos.proxy import Network, Route, Rule
from tests.ports import free_port


async def test_leader_with_a_slow_link_is_replaced(etcd_cluster, monkeypatch):
    monkeypatch.setattr(etcd_leader, "QUICK", 0.3)  # for a busy machine
    pki, network = etcd_cluster.pki, Network()
    network.routes = [Route(free_port(), "api", one.name, one.client_port) for one in etcd_cluster.members]
    tls = client_context(Path(pki.cafile).read_bytes(), pki.certfile, pki.keyfile)
    members = Members([f"https://127.0.0.1:{route.port}" for route in network.routes], tls)

    async def leads() -> list[bool]:
        statuses = await members.of_each("status", pb.StatusRequest(), 60)
        return [status is not None and status.leader == status.header.member_id for status in statuses]

    with network.started():
        await members.start()
        try:
            async with asyncio.timeout(120):
                while not any(roles := await leads()):  # noqa: ASYNC110
                    await asyncio.sleep(0.1)
                old = roles.index(True)
                with network.applying(Rule([etcd_cluster.members[old].name], ["api"], 0.35)):
                    while not any(roles := await leads()) or roles[old]:
                        # Raft's traffic is not delayed here, so only the leader's own responses are slow.
                        members.current = members._members[old]
                        await members.call("range", QUORUM_READ, budget=60)
            assert roles.count(True) == 1 and not roles[old]
        finally:
            await members.close()
