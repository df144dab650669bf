"""Adding a member to a real etcd cluster never costs it its quorum."""

import dataclasses
import getpass
import ssl

import pytest
from ansible_collections.kubeforge.machine.plugins.remote import etcd_member, etcdctl, systemd
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

from control_plane.apiserver.storage import etcd_members
from tests.component.conftest import Etcd, EtcdMember


class Cluster:
    """Member mN listens on 127.0.0.N. Child processes take the place of systemd units."""

    def __init__(self, etcd, monkeypatch):
        self.etcd, self.monkeypatch = etcd, monkeypatch
        self.first = etcd.members[0]

    def join(self, number, *, starts=True, error="", inventory=(1, 2)):
        data = self.first.folder / f"m{number}"
        data.mkdir(mode=0o700, exist_ok=True)

        def systemctl(action, unit, **options):
            if action == "restart" and starts:
                self.start(number, data)
            return error

        self.monkeypatch.setattr(systemd, "systemctl", systemctl)
        params = {
            "name": data.name,
            "members": [{"name": f"m{n}", "address": f"127.0.0.{n}"} for n in inventory],
            "data": str(data),
            "owner": getpass.getuser(),
            "client_port": self.first.client_port,
            "peer_port": self.first.peer_port,
            "cluster_exists": True,
        }
        return etcd_member.run(params, False)

    def start(self, number, data):
        for running in self.etcd.members:
            if running.name == data.name:
                running.kill()
        environment = dict(line.split("=", 1) for line in (data / "start.env").read_text().splitlines())
        host = f"https://127.0.0.{number}"
        client, peer = f"{host}:{self.first.client_port}", f"{host}:{self.first.peer_port}"
        flags = {
            "listen-client-urls": client,
            "advertise-client-urls": client,
            "listen-peer-urls": peer,
            "initial-advertise-peer-urls": peer,
            "initial-cluster-state": environment["ETCD_INITIAL_CLUSTER_STATE"],
        }
        member = dataclasses.replace(self.first, name=data.name, flags=flags, process=None)
        self.etcd.members.append(member)
        member.start(environment["ETCD_INITIAL_CLUSTER"])
        etcdctl.etcdctl("endpoint", "status", "--command-timeout=120s", endpoints=[client])

    def voting_status_by_member(self):
        return {
            member.get("name"): not member.get("isLearner")
            for member in etcd_member.member_list(self.first.endpoint)
        }


@pytest.fixture
def cluster(tmp_path, pki, monkeypatch):
    monkeypatch.setattr(
        etcdctl, "ACCESS", (f"--cacert={pki.cafile}", f"--cert={pki.certfile}", f"--key={pki.keyfile}")
    )
    monkeypatch.setattr(systemd, "journal", lambda unit: "")
    monkeypatch.setattr(systemd, "recent_output", lambda unit, seconds: "")
    etcd = Etcd([EtcdMember("m1", tmp_path, pki)], pki)
    try:
        etcd.start()
        etcd.wait()
        yield Cluster(etcd, monkeypatch)
    finally:
        etcd.kill()


def test_etcd_member_start_failure_keeps_cluster_writable_and_member_joins_later(cluster):
    with pytest.raises(Failure, match="disk full"):
        cluster.join(2, starts=False, error="disk full")
    etcdctl.etcdctl("put", "key", "value", endpoints=[cluster.first.endpoint])
    with pytest.raises(Failure, match=r"127\.0\.0\.2.* has not finished joining"):
        cluster.join(3, inventory=(1, 2, 3))
    for number in (2, 3):
        assert cluster.join(number, inventory=(1, 2, 3))["joined"]
    assert cluster.voting_status_by_member() == {"m1": True, "m2": True, "m3": True}


def test_etcd_member_that_never_started_can_be_replaced_by_another_machine(cluster):
    with pytest.raises(Failure, match="disk full"):
        cluster.join(2, starts=False, error="disk full")
    assert cluster.join(3, inventory=(1, 3))["joined"]
    assert cluster.voting_status_by_member() == {"m1": True, "m3": True}


async def test_apiserver_avoids_etcd_learner_until_next_run_promotes_it(cluster, pki):
    with pytest.raises(Failure, match="interrupted"):
        cluster.join(2, error="interrupted")
    assert cluster.voting_status_by_member() == {"m1": True, "m2": False}

    tls = ssl.create_default_context(cafile=pki.cafile)
    tls.load_cert_chain(pki.certfile, pki.keyfile)
    tls.set_alpn_protocols(["h2"])
    client = etcd_members.Members(
        [f"https://127.0.0.2:{cluster.first.client_port}", cluster.first.endpoint], tls
    )
    await client.start()
    try:
        await client.call("range", etcd_members.QUORUM_READ)
        assert client.current.endpoint == cluster.first.endpoint
    finally:
        await client.close()

    assert cluster.join(2)["changed"]
    assert cluster.voting_status_by_member() == {"m1": True, "m2": True}
    assert not cluster.join(2)["changed"]
