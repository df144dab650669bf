"""A rollback to 0.5 leaves credentials and RoleBindings that its controllers can work with."""

import datetime
import shutil
import ssl
import types

import msgspec
import pytest
import yaml

from control_plane.controller_manager.service import certificate_rbac
from control_plane.lib.tls import certificate_files
from kubeforge import errors
from kubeforge.inventory import load
from kubeforge.membership import credentials
from kubeforge.pki import issuing as pki
from kubeforge.rollout import older_credentials, rollback
from kubeforge.rollout.waves import Wave
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states
from kubeforge.state import revocations
from tests.component.apiserver.running_server import Client, Launcher
from tests.component.kubeforge.previous_release import PreviousRelease

MACHINES = "/api/v1/namespaces/kube-system/configmaps"
BINDINGS = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings"
_LIST_UNRENEWABLE = """
import pathlib
from cryptography import x509
from control_plane.controller_manager.access import csr_rules
from control_plane.lib.tls import certificate_files, certificates
usages = ["digital signature", "client auth"]
spec = {"username": "system:node:w1", "groups": ["system:nodes"], "usages": usages}
for stored in certificate_files.find_certificates(pathlib.Path(sys.argv[1])):
    subject, key = certificates.subject_of(stored.certificate), certificates.load_key(stored.pair.key)
    request = x509.load_pem_x509_csr(certificates.create_csr(subject, key))
    if not csr_rules.is_node_service_request(request, spec):
        print(stored.path)
"""


def load_inventory(directory, **gateway):
    worker = {"ansible_host": "192.0.2.21", "kubeforge_node_labels": {"role": "edge"}}
    groups = {
        "control_plane": {"hosts": {"cp1": {"ansible_host": "192.0.2.11"}}},
        "workers": {"hosts": {"w1": worker}},
    }
    settings = {"gateway": {"enabled": True, **gateway}, "monitoring": {"enabled": True}}
    content = {"all": {"vars": {"kubeforge": settings}, "children": groups}}
    (directory / "c.yml").write_text(yaml.safe_dump(content))
    inventory = load.load(directory / "c.yml")
    # The worker is a directory of this computer.
    local = msgspec.structs.replace(inventory.machines[1], variables={"ansible_connection": "local"})
    return msgspec.structs.replace(inventory, machines=(inventory.machines[0], local))


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    """An upgraded cluster, in which the certificates that name no node are revoked."""
    inventory, state = load_inventory(tmp_path), states.ClusterState(tmp_path / "state")
    pki.run(inventory, state, datetime.datetime.now(datetime.UTC), joining=frozenset())
    launcher, cas = Launcher(tmp_path), tmp_path / "cas.crt"
    cas.write_bytes(launcher.authority.cafile.read_bytes() + (state.pki_dir / "ca.crt").read_bytes())
    server = launcher(client_ca_file=str(cas))
    state.super_admin_kubeconfig.write_text(server.kubeconfig().read_text())
    revocations.shared_proxy_marker(state).touch()
    credentials.revoke_shared_proxy_certificates(state)
    tree, steps = shutil.copytree(state.machines_dir / "w1", tmp_path / "w1"), []
    (tree / "kube-proxy.conf").chmod(0o640)
    monkeypatch.setattr(older_credentials, "_DIRECTORY", str(tree))

    def proxy_status():
        pair = certificate_files.client_pair_from_kubeconfig((tree / "kube-proxy.conf").read_text())
        (tmp_path / "client.pem").write_bytes(pair.certificate + pair.key)
        context = ssl.create_default_context(cafile=server.authority.cafile)
        context.load_cert_chain(tmp_path / "client.pem")
        return Client(server.port, context).get("/api/v1/services").status

    def roll_back(release="0.5.0+1a2b3c4d"):
        planned = rollback.Rollback(now="0.7.0", to=release, waves=(Wave("workers", ("w1",)),))
        rollback.run(inventory, state, planned, print, lambda: steps.append("publish"))

    monkeypatch.setattr(
        rollback.converge, "play", lambda *_, log_name, **__: steps.append((log_name, proxy_status()))
    )
    monkeypatch.setattr(rollback.rollout, "run", lambda _, waves, change, *__, checks: change(*waves))
    yield types.SimpleNamespace(
        inventory=inventory,
        state=state,
        server=server,
        tree=tree,
        steps=steps,
        proxy_status=proxy_status,
        roll_back=roll_back,
    )
    launcher.close()


def test_older_approver_renews_every_certificate_of_a_worker(cluster, tmp_path_factory):
    release = PreviousRelease(tmp_path_factory.mktemp("release"), "838d6918")
    assert release.run(_LIST_UNRENEWABLE, cluster.tree).split() == ["kube-proxy.conf"]
    cluster.roll_back()
    assert release.run(_LIST_UNRENEWABLE, cluster.tree) == ""
    # Workers go first, so this release's API servers have to accept the certificate too.
    assert cluster.steps == [("rollback-check", 200), "publish", ("rollback-w1", 200)]
    assert (cluster.tree / "kube-proxy.conf").stat().st_mode & 0o777 == 0o640


def test_next_upgrade_revokes_the_certificate_of_the_rollback(cluster):
    cluster.roll_back()
    pki.run(cluster.inventory, cluster.state, datetime.datetime.now(datetime.UTC), joining=frozenset())
    cluster.state.super_admin_kubeconfig.write_text(cluster.server.kubeconfig().read_text())
    assert credentials.revoke_shared_proxy_certificates(cluster.state)
    assert cluster.proxy_status() == 401


def test_broken_transfer_keeps_the_working_kubeconfig_and_the_next_run_replaces_it(cluster, monkeypatch):
    before, run_as_root = (cluster.tree / "kube-proxy.conf").read_text(), ssh.run_as_root
    with monkeypatch.context() as patch, pytest.raises(errors.ConvergeError) as failure:
        patch.setattr(ssh, "run_as_root", lambda *args: run_as_root(*args[:3], args[3][:-100]))
        cluster.roll_back()
    assert "LS0t" not in str(failure.value) and (cluster.tree / "kube-proxy.conf").read_text() == before
    assert (cluster.tree / ".kube-proxy.conf.new").stat().st_mode & 0o777 == 0o640
    cluster.roll_back()
    assert (cluster.tree / "kube-proxy.conf").read_text() != before and cluster.proxy_status() == 200
    assert not list(cluster.tree.glob(".*"))


def test_rollback_to_a_later_release_keeps_the_certificates(cluster):
    before = (cluster.tree / "kube-proxy.conf").read_text()
    cluster.roll_back("0.6.0+1a2b3c4d")
    assert (cluster.tree / "kube-proxy.conf").read_text() == before and "publish" not in cluster.steps


@pytest.mark.parametrize("is_true", [True, False])
def test_reverted_worker_gets_a_shared_certificate_only_if_the_cluster_had_them(cluster, is_true):
    """A worker can report any release, and then fail its wave."""
    before = (cluster.tree / "kube-proxy.conf").read_text()
    if is_true:
        revocations.shared_proxy_marker(cluster.state).touch()
    wave = Wave("workers", ("w1",))
    rollback.revert_wave(cluster.inventory, cluster.state, {"w1": "0.5.0+1a2b3c4d"}, print, wave)
    assert ((cluster.tree / "kube-proxy.conf").read_text() != before) == is_true
    assert cluster.steps == [("rollback-w1", 200)]


def confine_gateway(admin):
    record = {"metadata": {"name": "kubeforge-machines"}, "data": {"gateways": '["w1"]', "api": "[]"}}
    _, binding = certificate_rbac.role_and_binding("default", ["tls"], "system:gateway", nodes=["w1"])
    assert (admin.post(MACHINES, record).status, admin.post(BINDINGS, binding).status) == (201, 201)


def test_confined_gateway_is_refused_until_up_has_removed_the_selector(cluster, tmp_path):
    def check(inventory, release="0.5.0+1a2b3c4d", upgraded=("w1", "cp1")):
        planned = rollback.Rollback(now="0.7.0", to=release, waves=(Wave("workers", upgraded),))
        rollback.refuse_unsupported_settings(inventory, cluster.state, planned)

    check(cluster.inventory)
    with pytest.raises(errors.StateError, match=r"gateway\.node_selector"):
        check(load_inventory(tmp_path, node_selector={"role": "edge"}))
    confine_gateway(cluster.server.admin)
    with pytest.raises(errors.StateError) as refused:
        check(cluster.inventory)
    assert "remove gateway.node_selector, run kubeforge up" in refused.value.hint
    check(cluster.inventory, "0.6.0+1a2b3c4d")
    # An interrupted rollback or a failed upgrade must not depend on `up`.
    check(cluster.inventory, upgraded=("cp1",))
    cluster.server.stop()
    check(cluster.inventory)


def test_confinement_that_remains_is_undone(cluster):
    admin = cluster.server.admin
    confine_gateway(admin)
    cluster.roll_back()
    _, unconfined = certificate_rbac.role_and_binding("default", ["tls"], "system:gateway")
    assert admin.get(f"{BINDINGS}/system:gateway").json["subjects"] == unconfined["subjects"]
    assert admin.get(f"{MACHINES}/kubeforge-machines").json["data"] == {"api": "[]"}
