"""Our own controllers, roles and user credentials with upstream's API server and controller manager."""

import asyncio
import datetime
import subprocess
import sys

import httpx
import pytest

from control_plane.api import certificate_names
from control_plane.api.node_storage import DRIVER
from control_plane.lib.gateway import ingress
from kubeforge import api_session, errors
from kubeforge.objects import builtin_objects
from kubeforge.users import tokens
from tests.e2e.cluster import kubectl_path
from tests.parity.implementations import running_process
from tests.ports import free_port
from tests.support import certs, releases
from tests.support.waiting import eventually
from tests.upstream.loopback import loopback_cluster

_CSRS = "/apis/certificates.k8s.io/v1/certificatesigningrequests"
_PVCS = "/api/v1/namespaces/default/persistentvolumeclaims"
_SNAPSHOTS = "/apis/snapshot.storage.k8s.io/v1"
_GATEWAY_API = "/apis/gateway.networking.k8s.io/v1"
_INGRESS_CLASS = f"/apis/networking.k8s.io/v1/ingressclasses/{ingress.CLASS}"
_ADDRESS = "192.0.2.11"
_METRICS_PORT = free_port()


@pytest.fixture(scope="module", params=[releases.UPSTREAM_OLDER, releases.UPSTREAM], ids=["older", "newer"])
def cluster(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("companion")
    settings = {"gateway": {"enabled": True}, "metrics_server": False}
    with loopback_cluster(request.param, directory, **settings) as cluster:
        status = {
            "addresses": [{"type": "InternalIP", "address": _ADDRESS}],
            "conditions": [{"type": "Ready", "status": "True"}],
        }
        metadata = {"name": "cp1", "labels": {f"{DRIVER}/node": "cp1"}}
        cluster.create("/api/v1/nodes", {"metadata": metadata, "status": status})
        builtin_objects.run(cluster.inventory, cluster.state, "", lambda *_: None)
        pki = cluster.server.pki
        shared_flags = (
            f"--kubeconfig={cluster.server.kubeconfig('system:kube-controller-manager', '')}",
            "--use-service-account-credentials=true",
            "--bind-address=127.0.0.1",
            f"--secure-port={free_port()}",
        )
        manager = (
            request.param / "kube-controller-manager",
            *shared_flags,
            "--controllers=csrsigning,persistentvolume-binder",
            f"--cluster-signing-cert-file={pki.ca_file}",
            f"--cluster-signing-key-file={pki.ca_key_file}",
        )
        companion = (
            *(sys.executable, "-m", "control_plane.controller_manager.companion"),
            *shared_flags,
            "--gateway=nodes",
            f"--healthz-bind-address=127.0.0.1:{_METRICS_PORT}",
        )
        with (
            running_process(manager, directory / "manager.log"),
            running_process(companion, directory / "companion.log"),
        ):
            yield cluster
        assert "forbidden" not in (directory / "companion.log").read_text().lower()


def test_builtin_objects_are_stable_on_upstream_api_server(cluster):
    assert builtin_objects.plan_changes(cluster.inventory, cluster.state) == ()


@pytest.mark.parametrize(
    ("group", "resource"),
    [("system:kube-networks", "pods"), ("system:gateways", "services"), ("system:log-shippers", "pods")],
)
def test_node_services_have_their_permissions(cluster, group, resource):
    with cluster.server.client("service", group) as client:
        assert client.get(f"/api/v1/{resource}").status_code == 200
        assert client.get("/api/v1/secrets").status_code == 403


@pytest.mark.parametrize(
    ("signer", "subject", "usage"),
    [
        ("kubelet-serving", ("system:node:cp1", "system:nodes"), "server auth"),
        ("kube-apiserver-client-kubelet", ("system:node:cp1", "system:nodes"), "client auth"),
        ("kube-apiserver-client", ("system:kube-network:cp1", "system:kube-networks"), "client auth"),
    ],
)
def test_csrs_of_nodes_are_approved_and_signed(cluster, signer, subject, usage):
    sans = [_ADDRESS] if signer == "kubelet-serving" else []
    request = certs.signing_request(certificate_names.build_subject(*subject), sans=sans)
    spec = {
        "request": certs.base64_pem(request),
        "signerName": f"kubernetes.io/{signer}",
        "usages": ["digital signature", usage],
    }
    with cluster.server.client("system:node:cp1", "system:nodes") as node:
        assert node.post(_CSRS, json={"metadata": {"name": signer}, "spec": spec}).status_code == 201
    eventually(lambda: cluster.get(f"{_CSRS}/{signer}")["status"].get("certificate"), "the certificate")


def test_companion_of_a_standby_with_the_leaders_host_name_waits(cluster, tmp_path):
    """Machines that were cloned from one image have the same host name, as these processes do."""
    lease = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-controller-manager"
    eventually(lambda: cluster.get(_INGRESS_CLASS), "the leader")
    port, log = free_port(), tmp_path / "companion.log"
    flags = (
        f"--kubeconfig={cluster.server.kubeconfig('system:kube-controller-manager', '')}",
        "--bind-address=127.0.0.1",
        f"--secure-port={port}",
    )
    manager = (f"{cluster.inventory.settings.upstream.path}/kube-controller-manager", *flags)
    companion = (
        *(sys.executable, "-m", "control_plane.controller_manager.companion", *flags),
        f"--healthz-bind-address=127.0.0.1:{free_port()}",
    )
    with running_process(manager, tmp_path / "manager.log"), running_process(companion, log):
        eventually(
            lambda: httpx.get(f"https://127.0.0.1:{port}/healthz", verify=False, trust_env=False).is_success,
            "the standby",
            passing=(httpx.TransportError,),
        )
        eventually(lambda: "waiting until this machine holds" in log.read_text(), "the companion")
        renew_times = set()
        eventually(lambda: renew_times.add(cluster.get(lease)["spec"]["renewTime"]) or len(renew_times) > 4)
        assert "waiting until this machine holds" in log.read_text().splitlines()[-1]


def test_backup_metrics_are_served(cluster):
    record = {"metadata": {"name": "kubeforge-last-backup"}, "data": {"time": "1970-01-01 00:01 UTC"}}
    cluster.create("/api/v1/namespaces/kube-system/configmaps", record)
    url = f"http://127.0.0.1:{_METRICS_PORT}/metrics"
    eventually(
        lambda: "kubeforge_backup_last_success_timestamp_seconds 60" in httpx.get(url, trust_env=False).text,
        "the metric",
        passing=(httpx.TransportError,),
    )


def test_ingresses_and_gateways_get_their_status(cluster):
    ingresses = "/apis/networking.k8s.io/v1/namespaces/default/ingresses"
    ingress_class = eventually(lambda: cluster.get(_INGRESS_CLASS))
    backend = {"service": {"name": "web", "port": {"number": 80}}}
    spec = {"ingressClassName": ingress_class["metadata"]["name"], "defaultBackend": backend}
    cluster.create(ingresses, {"metadata": {"name": "web"}, "spec": spec})
    (gateway_class,) = eventually(lambda: cluster.get(f"{_GATEWAY_API}/gatewayclasses").get("items"))
    gateway = {
        "apiVersion": "gateway.networking.k8s.io/v1",
        "kind": "Gateway",
        "metadata": {"name": "web"},
        "spec": {
            "gatewayClassName": gateway_class["metadata"]["name"],
            "listeners": [{"name": "http", "port": 80, "protocol": "HTTP"}],
        },
    }
    cluster.create(f"{_GATEWAY_API}/namespaces/default/gateways", gateway)
    eventually(lambda: _ADDRESS in str(cluster.get(f"{ingresses}/web")["status"]), "the Ingress's address")
    eventually(
        lambda: cluster.get(f"{_GATEWAY_API}/namespaces/default/gateways/web")["status"].get("listeners"),
        "the Gateway's status",
    )


def create_local_volume(cluster, name):
    size = {"storage": "1Gi"}
    common = {"accessModes": ["ReadWriteOnce"], "storageClassName": "node-storage"}
    term = {"matchExpressions": [{"key": f"{DRIVER}/node", "operator": "In", "values": ["cp1"]}]}
    volume = {
        **common,
        "capacity": size,
        "csi": {"driver": DRIVER, "volumeHandle": name},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
    }
    cluster.create(
        "/api/v1/persistentvolumes",
        {"metadata": {"name": name, "labels": {f"{DRIVER}/node": "cp1"}}, "spec": volume},
    )
    claim = {**common, "volumeName": name, "resources": {"requests": size}}
    cluster.create(_PVCS, {"metadata": {"name": name}, "spec": claim})


def test_volume_snapshot_gets_its_content(cluster):
    create_local_volume(cluster, "data")
    snapshot = {
        "apiVersion": "snapshot.storage.k8s.io/v1",
        "kind": "VolumeSnapshot",
        "metadata": {"name": "data"},
        "spec": {"source": {"persistentVolumeClaimName": "data"}},
    }
    cluster.create(f"{_SNAPSHOTS}/namespaces/default/volumesnapshots", snapshot)
    (content,) = eventually(lambda: cluster.get(f"{_SNAPSHOTS}/volumesnapshotcontents")["items"])
    assert content["spec"]["source"] == {"volumeHandle": "data"}


def test_local_clone_is_placed_on_the_node_of_its_source(cluster):
    create_local_volume(cluster, "source")
    claim = {
        "accessModes": ["ReadWriteOnce"],
        "storageClassName": "node-storage",
        "resources": {"requests": {"storage": "1Gi"}},
        "dataSource": {"kind": "PersistentVolumeClaim", "name": "source"},
    }
    cluster.create(_PVCS, {"metadata": {"name": "clone"}, "spec": claim})
    node = eventually(
        lambda: (
            cluster.get(f"{_PVCS}/clone")["metadata"]
            .get("annotations", {})
            .get("volume.kubernetes.io/selected-node")
        )
    )
    assert node == "cp1"


def test_user_gets_a_certificate_instead_of_a_token(cluster, tmp_path):
    now = datetime.datetime.now(datetime.UTC)
    arguments = (cluster.inventory, cluster.state, "ana", ("dev", "ops"), now + datetime.timedelta(hours=1))
    with pytest.raises(errors.UsageError) as rejected:
        asyncio.run(tokens.issue_kubeconfig(*arguments))
    assert "--certificate" in rejected.value.hint
    (tmp_path / "ana.conf").write_text(asyncio.run(tokens.issue_certificate_kubeconfig(*arguments)))
    options = (f"--kubeconfig={tmp_path / 'ana.conf'}", f"--server={cluster.server.url}")
    identity = subprocess.check_output([kubectl_path(), *options, "auth", "whoami"], text=True, timeout=60)
    assert "ana" in identity and "[dev ops system:authenticated]" in identity

    async def revoke():
        async with api_session.session(cluster.state) as api:
            return await tokens.revoke_credentials(api, "ana", now), await tokens.list_credentials(api, now)

    count, (credential,) = asyncio.run(revoke())
    assert (count, credential.is_certificate) == (0, True)
