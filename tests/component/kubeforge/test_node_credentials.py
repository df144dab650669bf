"""Removing a node and using its name again, with the installer's certificates and a real API server."""

import asyncio
import base64
import datetime
import ssl
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from control_plane.lib.tls import certificate_files, certificates
from kubeforge import api_session, errors
from kubeforge.destruction import machines as destruction
from kubeforge.inventory import load, members
from kubeforge.inventory.features import table as features
from kubeforge.membership import credentials
from kubeforge.membership import removal as membership
from kubeforge.objects import revocation_record
from kubeforge.pki import issuing as pki
from kubeforge.preflight import facts, kubelet_certificates
from kubeforge.state import local as states
from kubeforge.state import revocations
from tests.component.apiserver.running_server import Client, Launcher
from tests.component.kubeforge.overload import fail_once

CSRS = "/apis/certificates.k8s.io/v1/certificatesigningrequests"
RECORD = "/api/v1/namespaces/kube-system/configmaps/kubeforge-revocations"


def load_inventory(directory: Path, **gateway):
    workers = {
        "w1": {"ansible_host": "192.0.2.21", "kubeforge_node_labels": {"role": "edge"}},
        "w2": {"ansible_host": "192.0.2.22"},
    }
    groups = {
        "control_plane": {"hosts": {"cp1": {"ansible_host": "192.0.2.11"}}},
        "workers": {"hosts": workers},
    }
    variables = {"kubeforge": {"gateway": {"enabled": True, **gateway}}}
    (directory / "c.yml").write_text(yaml.safe_dump({"all": {"vars": variables, "children": groups}}))
    return load.load(directory / "c.yml")


class Cluster:
    def __init__(self, launcher: Launcher, directory: Path) -> None:
        self.inventory, self.state = load_inventory(directory), states.ClusterState(directory / "state")
        self.started_at = datetime.datetime.now(datetime.UTC)
        pki.run(self.inventory, self.state, self.started_at)
        members.record_members(self.state, self.inventory)
        cas = directory / "cas.crt"
        cas.write_bytes(launcher.authority.cafile.read_bytes() + (self.state.pki_dir / "ca.crt").read_bytes())
        self.server = launcher(client_ca_file=str(cas))
        self.issue_certificates()

    def issue_certificates(self) -> None:
        """Runs the stage with the time of a run that has started before the removal."""
        pki.run(self.inventory, self.state, self.started_at)
        self.state.super_admin_kubeconfig.write_text(self.server.kubeconfig().read_text())

    def pair(self, node: str, service: str = "kube-proxy") -> certificates.Pair:
        path = self.state.machines_dir / node / f"{service}.conf"
        return certificate_files.client_pair_from_kubeconfig(path.read_text())

    def status(self, pair: certificates.Pair) -> int:
        path = self.state.root / "client.pem"
        path.write_bytes(pair.certificate + pair.key)
        context = ssl.create_default_context(cafile=self.server.authority.cafile)
        context.load_cert_chain(path)
        return Client(self.server.port, context).get("/api").status

    def synchronize(self) -> bool:
        async def run() -> bool:
            async with api_session.connect(self.state) as api:
                return await revocation_record.synchronize(api, self.state)

        return asyncio.run(run())


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    launcher = Launcher(tmp_path)
    yield Cluster(launcher, tmp_path)
    launcher.close()


def test_interrupted_removal_has_revoked_and_a_new_machine_can_have_the_name(cluster, monkeypatch):
    inventory, state, admin = cluster.inventory, cluster.state, cluster.server.admin
    old = cluster.pair("w2")
    subject = certificates.Subject(common_name="system:node:w2", organization="system:nodes")
    request = base64.b64encode(certificates.create_csr(subject, certificates.load_key(old.key))).decode()
    spec = {
        "request": request,
        "signerName": "kubernetes.io/kube-apiserver-client",
        "usages": ["client auth"],
    }
    assert admin.post(CSRS, {"metadata": {"name": "open"}, "spec": spec}).status == 201
    assert cluster.status(old) == 200

    def interrupt(*arguments, **options):
        raise KeyboardInterrupt

    monkeypatch.setattr(membership, "_reset_machines", interrupt)
    monkeypatch.setattr(destruction, "assess", lambda *_: destruction.Verdict())  # The machines do not exist.
    with pytest.raises(KeyboardInterrupt):
        membership.remove_machines(inventory, state, [members.read(state)["w2"]], lambda *_: None)
    assert (cluster.status(old), cluster.status(cluster.pair("w1"))) == (401, 200)

    failed = fail_once(monkeypatch, "DELETE", "open")
    credentials.readmit(state, ["w1", "w2"])
    cluster.issue_certificates()
    assert (cluster.status(old), cluster.status(cluster.pair("w2"))) == (401, 200)
    assert failed and admin.get(f"{CSRS}/open").status == 404
    der = base64.b64encode(ssl.PEM_cert_to_DER_cert(old.certificate.decode())).decode()
    found = dict.fromkeys(("cp1", "w1", "w2"), facts.Facts(kubelet_client=der))
    assert kubelet_certificates.nodes_needing_bootstrap(inventory, found, state, cluster.started_at) == {"w2"}

    # Each record repairs the other.
    assert admin.request("DELETE", RECORD).status == 200
    assert cluster.synchronize() and cluster.status(old) == 401
    (state.pki_dir / "revocations.json").unlink()
    assert not cluster.synchronize() and list(revocations.read(state)) == ["w2"]

    # An upgrade replaces kube-proxy's shared certificate, which works until all machines have theirs.
    ca = certificates.load_ca(
        certificates.Pair(*((state.pki_dir / f"ca.{end}").read_bytes() for end in ("crt", "key")))
    )
    subject = certificates.Subject(common_name="system:kube-proxy")
    shared = certificates.issue_key_pair(
        subject, ca, "ecdsa-p256", datetime.timedelta(days=365), cluster.started_at
    )
    text = pki.kubeconfig.render(cluster="c", server=inventory.api_url, ca=b"", user="proxy", pair=shared)
    (state.machines_dir / "w1" / "kube-proxy.conf").write_text(text)
    assert not credentials.revoke_shared_proxy_certificates(state)
    cluster.issue_certificates()
    assert "until all machines are upgraded" in credentials.revoke(inventory, state, ["w2"])[0]
    assert cluster.status(shared) == 200
    assert credentials.revoke_shared_proxy_certificates(state)
    assert (cluster.status(shared), cluster.status(cluster.pair("w1"))) == (401, 200)

    cluster.server.stop()
    with pytest.raises(errors.VerifyError, match="credentials of w1 are not revoked yet"):
        credentials.revoke(inventory, state, ["w1"])
    assert "kubeforge up" in credentials.revoke(inventory, state, ["w1"], force=True)[0]
    assert revocations.read(state)["w1"].is_removed


def test_only_the_selected_nodes_get_the_gateway_and_its_identity(tmp_path: Path):
    state, now = states.ClusterState(tmp_path / "state"), datetime.datetime.now(datetime.UTC)
    for selector, expected in (({}, {"cp1", "w1", "w2"}), ({"role": "edge"}, {"w1"})):
        inventory = load_inventory(tmp_path, node_selector=selector)
        pki.run(inventory, state, now)
        assert {path.parent.name for path in state.machines_dir.glob("*/gateway.conf")} == expected
        for machine in inventory.machines:
            names = [feature.name for feature in features.features_on(inventory, machine)]
            assert ("gateway" in names) == (machine.name in expected)
    with pytest.raises(errors.ConfigError, match="no node has these labels"):
        load_inventory(tmp_path, node_selector={"role": "other"})
