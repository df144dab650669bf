"""Keys and certificates are rotated while the cluster keeps working."""

import datetime
import shutil
import time
from pathlib import Path

from control_plane.lib.tls import certificate_files
from kubeforge.inventory import load
from kubeforge.providers import provisioning
from kubeforge.remote_state import renewals
from kubeforge.state import local as states
from tests.e2e.cluster import ROLLOUT_SECONDS, Cluster, eventually, idle_pod, service, web_deployment
from tests.e2e.traffic import Traffic

WRITES, QUESTIONS = 50, 25
_RENEW = (
    "/opt/kubeforge/venv/bin/python3",
    "-I",
    "-m",
    "control_plane.node.certificate_renewal",
    "--renew-before=34560000",
)
# Like a client library, this reads the token again for each request.
_REQUEST_LOOP = """systemd-run --quiet --unit={unit} sh -c 'while sleep 0.5; do
  curl -s -m 5 -o /dev/null -w "%{{http_code}}\\n" --cacert {ca} \\
    -H "Authorization: Bearer $(cat {directory}/token)" {server}/apis
done >/run/{unit}'"""


def test_machines_renew_certificates_and_up_imports_them(cluster: Cluster) -> None:
    paths = {"cp1": "/etc/kubernetes/pki/apiserver.crt", "w1": "/etc/kubernetes/kube-network.conf"}
    state = states.ClusterState(cluster.state)
    inventory = provisioning.with_connections(load.load(cluster.inventory), state)
    pki = inventory.settings.pki
    old_expiry = max(
        stored.certificate.not_valid_after_utc
        for machine in paths
        for stored in certificate_files.find_certificates(state.machines_dir / machine)
    )
    # The CSR signer counts five minutes of backdating as part of the lifetime.
    new_lifetime = pki.leaf_lifetime - datetime.timedelta(minutes=5, seconds=1)
    earliest_new_expiry = eventually(
        lambda: datetime.datetime.now(datetime.UTC) + new_lifetime,
        lambda expiry: expiry > old_expiry,
        seconds=330,
        what="a renewed certificate outlasts the old ones",
    )

    before = {machine: cluster.on(machine, "sha256sum", path) for machine, path in paths.items()}
    for machine in paths:
        cluster.on(machine, *_RENEW, seconds=300)
    for machine, path in paths.items():
        assert cluster.on(machine, "sha256sum", path) != before[machine]
    assert eventually(lambda: cluster.try_kubectl("get", "--raw", "/readyz").stdout, what="the API") == "ok"

    # At this time, all old certificates are due for renewal and none of the new ones are.
    renewals.import_renewed_certificates(inventory, state, earliest_new_expiry - pki.renew_before)
    output = cluster.kubeforge("plan", seconds=300).stdout
    assert "pki/" not in output and ".conf" not in output, output


def test_rotate_all_replaces_keys_while_cluster_is_in_use(
    cluster: Cluster, namespace: str, tmp_path: Path
) -> None:
    cluster.kubectl("-n", namespace, "create", "secret", "generic", "kept", "--from-literal=word=value")
    cluster.apply(
        idle_pod("client", nodeName="w1"),
        web_deployment("web", 2),
        service("web", type="NodePort"),
        namespace=namespace,
    )
    cluster.wait("pod/client", condition="condition=Ready", namespace=namespace)
    cluster.wait("deployment/web", condition="condition=Available", namespace=namespace)
    port = cluster.get("service", "web", namespace=namespace)["spec"]["ports"][0]["nodePort"]
    uid = cluster.get("pod", "client", namespace=namespace)["metadata"]["uid"]
    directory = f"/var/lib/kubelet/pods/{uid}/volumes/kubernetes.io~projected/*"
    server = cluster.client_settings["server"]
    # Many programs read the CA once, when they start.
    cluster.on("w1", f"cp {directory}/ca.crt /run/known-before.crt")
    ca_by_unit = {"asks": f"{directory}/ca.crt", "asks-as-before": "/run/known-before.crt"}
    for unit, ca in ca_by_unit.items():
        cluster.on("w1", _REQUEST_LOOP.format(unit=unit, ca=ca, directory=directory, server=server))
    old = shutil.copy(cluster.kubeconfig, tmp_path)

    with Traffic(
        cluster.kubeconfig, namespace, cluster.addresses["w1"], port, writes=WRITES, questions=QUESTIONS
    ) as generator:
        start_time = time.monotonic()
        output = cluster.kubeforge("rotate", "all", seconds=2 * ROLLOUT_SECONDS).stdout
        duration = time.monotonic() - start_time
    summary = (
        f"{duration:.0f} s: {len(generator.written)} writes, {generator.longest_write_gap:.2f} s without; "
        f"{generator.response_count} answers"
    )
    print(summary, dict(generator.errors))
    assert generator.written and not generator.lost, summary
    assert generator.response_count and not generator.unanswered, summary
    for unit in ca_by_unit:
        responses = cluster.on("w1", f"systemctl stop {unit}; cat /run/{unit}").split()
        assert "401" not in responses and responses[-1] == "200", (unit, responses)

    assert "Tokens are signed with a new key" in output
    for name in ("ca.crt", "etcd/ca.crt", "front-proxy-ca.crt", "sa.pub"):
        assert (cluster.state / "pki" / name).read_bytes().count(b"BEGIN") == 1, name
    assert "Unauthorized" in cluster.try_kubectl(f"--kubeconfig={old}", "get", "nodes").stderr
    ca = (cluster.state / "pki/ca.crt").read_text()
    eventually(
        lambda: cluster.get("configmap", "kube-root-ca.crt", namespace=namespace)["data"]["ca.crt"],
        lambda bundle: bundle == ca,
        what="pods trust only the new CA",
    )
    auth_config = cluster.get("configmap", "extension-apiserver-authentication", namespace="kube-system")[
        "data"
    ]
    assert auth_config["client-ca-file"] == ca
    cluster.wait("apiservice/v1beta1.metrics.k8s.io", condition="condition=Available")
    cluster.kubectl("-n", namespace, "exec", "client", "--", "true")
    assert_encrypted_with(cluster, namespace, "kept", "key2")
    assert "Nothing to do" in cluster.kubeforge("plan", seconds=300).stdout


def assert_encrypted_with(cluster: Cluster, namespace: str, secret: str, key: str) -> None:
    path = f"/registry/secrets/{namespace}/{secret}"
    stored = cluster.etcdctl("cp1", f"get {path} | grep -ao 'k8s:enc:[a-z]*:v1:key[0-9]*'")
    assert stored.split() == [f"k8s:enc:secretbox:v1:{key}"]
    assert cluster.get("secret", secret, namespace=namespace)["data"] == {"word": "dmFsdWU="}
