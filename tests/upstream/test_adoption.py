"""The commands in docs/adopt.md adopt a real kubeadm cluster and hand it back while it is in use."""

import base64
import contextlib
import datetime
import http.server
import itertools
import json
import socket
import ssl
import subprocess
import threading
import time

import pytest
import yaml

from control_plane.lib.tls import certificates
from tests.e2e import busy, machines
from tests.e2e.cluster import (
    CHEAP_LOGINS,
    REPOSITORY,
    Cluster,
    container,
    eventually,
    kubeforge_command,
    run,
    service,
)
from tests.e2e.upgrade_traffic import NAMESPACE
from tests.support import releases
from tests.upstream.kubeadm import Kubeadm

HOST = "10.74.0.1"
"""This computer's address on the machines' network."""
LAYOUTS = {
    "kubeadm": {"lb1": 10, "cp1": 11, "cp2": 12, "cp3": 13, "w1": 21},
    "default": {"cp1": 11, "w1": 21},
    "kubespray": {"cp1": 11, "w1": 21},
}
_EXTENSIONS = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: things.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: things, kind: Thing}
  versions:
  - name: v1
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, properties: {size: {type: integer}}}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: things}
webhooks:
- name: things.example.com
  admissionReviewVersions: [v1]
  sideEffects: None
  rules: [{apiGroups: [example.com], apiVersions: [v1], resources: [things], operations: [CREATE, UPDATE]}]
  clientConfig: %s
"""
_FILES = (
    "find /etc/kubernetes /etc/systemd/system /usr/local/bin /var/lib/kubelet/config.yaml -type f "
    "-printf '%p %u %m ' -exec sha256sum {} ';' | sort; ls /opt"
)


_HOST = (
    "iptables -S | grep -v 'KUBE-\\|kubernetes'; systemctl show --property=MainPID containerd; "
    "sha256sum /etc/containerd/config.toml; ctr -n k8s.io images list -q | grep upstream"
)
"""The administrator's firewall and container runtime."""


@contextlib.contextmanager
def watch_health_check_port(cluster):
    """Prints for how long the worker's healthCheckNodePort was closed."""
    port = cluster.get("service/local", namespace=NAMESPACE)["spec"]["healthCheckNodePort"]
    stop, successes = threading.Event(), []

    def probe():
        while not stop.wait(0.05):
            with contextlib.suppress(OSError), socket.create_connection((cluster.addresses["w1"], port), 1):
                successes.append(time.monotonic())

    thread = threading.Thread(target=probe)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()
    socket.create_connection((cluster.addresses["w1"], port), 5).close()
    print(f"healthCheckNodePort closed for {max(b - a for a, b in itertools.pairwise(successes)):.1f} s")


_OCCUPY = """
import contextlib, socket, sys, time
for _ in range(100_000):
    with contextlib.suppress(OSError), socket.create_server(("", int(sys.argv[1]))):
        time.sleep(8)
        break
    time.sleep(0.005)
"""


def occupy_health_check_port_during_handover(cluster):
    """Makes the next kube-proxy find the port in use, as if the previous one were slow to exit."""
    port = cluster.get("service/local", namespace=NAMESPACE)["spec"]["healthCheckNodePort"]
    cluster.kubeadm.write("w1", "/run/occupy.py", _OCCUPY)
    cluster.kubeadm.shell("w1", f"systemd-run --collect python3 /run/occupy.py {port}")


class _Webhook(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        request = review.pop("request")
        review["response"] = {"uid": request["uid"], "allowed": request["object"]["size"] >= 0}
        body = json.dumps(review).encode()
        head = b"HTTP/1.0 200 OK\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n" % len(body)
        self.wfile.write(head + body)


@contextlib.contextmanager
def run_webhook(directory):
    """Runs a webhook that rejects negative sizes, and yields its clientConfig."""
    validity = ("ecdsa-p256", datetime.timedelta(days=1), datetime.datetime.now(datetime.UTC))
    ca = certificates.create_ca("webhook-ca", *validity)
    pair = certificates.issue_key_pair(
        certificates.Subject(common_name="webhook", usages=("server",), sans=(HOST,)), ca, *validity
    )
    (directory / "webhook.pem").write_bytes(pair.certificate + pair.key)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "webhook.pem")
    with http.server.ThreadingHTTPServer((HOST, 0), _Webhook) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield {
                "url": f"https://{HOST}:{server.server_port}",
                "caBundle": base64.b64encode(ca.pair.certificate).decode(),
            }
        finally:
            server.shutdown()


class AdoptedCluster(Cluster):
    """Its kubeconfig is the one that kubeadm wrote."""

    def __init__(self, directory, kubeadm, archives):
        super().__init__(directory, "kubernetes", {"all": {"vars": {"kubeforge": {}}}})
        self.inventory.unlink()
        self.kubeadm, self.archives, self.addresses = kubeadm, archives, kubeadm.servers.addresses
        self.kubeconfig, self.chart = directory / "admin.conf", directory / "chart"

    def files(self):
        return {name: self.kubeadm.shell(name, _FILES).splitlines() for name in self.kubeadm.nodes}

    def hosts(self):
        return {name: self.kubeadm.shell(name, _HOST).splitlines() for name in self.kubeadm.nodes}

    def helm(self, *arguments):
        return run(
            REPOSITORY / ".cache/bin/helm-3.12",
            "--kubeconfig",
            self.kubeconfig,
            *arguments,
            "shop",
            self.chart,
        )

    def install_extensions(self, client_config):
        self.kubectl("apply", "-f", "-", text=_EXTENSIONS % json.dumps(client_config))
        self.wait("crd/things.example.com", condition="condition=Established")
        (self.chart / "templates").mkdir(parents=True, exist_ok=True)
        (self.chart / "Chart.yaml").write_text("{apiVersion: v2, name: shop, version: 1.0.0}")
        custom_resource = (
            "apiVersion: example.com/v1\nkind: Thing\nmetadata: {name: shop}\nsize: {{ .Release.Revision }}\n"
        )
        (self.chart / "templates/thing.yaml").write_text(custom_resource)
        self.helm("upgrade", "--install")

    def assert_works(self, version):
        """Helm's history is in encrypted Secrets, so an upgrade proves that the keys were kept."""
        assert version in self.kubectl("get", "--raw", "/version")
        assert all(
            version in node["status"]["nodeInfo"]["kubeletVersion"] for node in self.get("nodes")["items"]
        )
        size = self.get("thing/shop")["size"]
        self.helm("upgrade")
        assert self.get("thing/shop")["size"] == size + 1
        assert "denied" in self.try_kubectl("patch", "thing/shop", "--type=merge", '-p={"size":-1}').stderr
        self.kubectl("--tls-server-name=api.test", "get", "nodes")
        busy.assert_pods_start_and_stop(self)


@pytest.fixture(
    scope="module",
    params=[pytest.param(name, marks=() if name == "kubeadm" else pytest.mark.long) for name in LAYOUTS],
)
def cluster(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp(request.param)
    addresses = {name: f"10.74.0.{number}" for name, number in LAYOUTS[request.param].items()}
    with (
        releases.software_settings() as archives,
        machines.provision_servers(directory, "e2e-adopt", "10.74.0.0/24", addresses) as servers,
        run_webhook(directory) as client_config,
    ):
        new_cluster = AdoptedCluster(
            directory,
            Kubeadm(
                servers, archives, kubespray=request.param == "kubespray", default=request.param == "default"
            ),
            archives,
        )
        new_cluster.kubeadm.install(new_cluster)
        busy.start_workloads(new_cluster)
        new_cluster.install_extensions(client_config)
        new_cluster.apply(
            service("web", type="LoadBalancer", externalTrafficPolicy="Local")
            | {"metadata": {"name": "local"}},
            namespace=NAMESPACE,
        )
        for name in new_cluster.kubeadm.nodes:
            new_cluster.kubeadm.shell(name, "iptables -A INPUT -s 203.0.113.7 -j DROP")
        new_cluster.original_files, new_cluster.original_hosts = new_cluster.files(), new_cluster.hosts()
        yield new_cluster


def test_adoption_plan_writes_an_inventory_and_changes_nothing(cluster):
    host = ("root@10.74.0.11", "--key", cluster.kubeadm.servers.key)
    output = run(*kubeforge_command(), "adopt", "--plan", *host, "-o", cluster.inventory, seconds=300).stdout
    assert "can be adopted" in output and ("the audit log moves" in output) != cluster.kubeadm.default
    assert "found nothing destructive" in output, output
    assert "admission webhooks: ValidatingWebhookConfiguration things" in output
    written = yaml.safe_load(cluster.inventory.read_text())
    written["all"]["vars"] |= CHEAP_LOGINS
    cluster.inventory.write_text(yaml.safe_dump(written))
    busy.update_settings(cluster, software=written["all"]["vars"]["kubeforge"]["software"] | cluster.archives)
    assert "--yes" in cluster.kubeforge("adopt", "--skip-rehearsal", seconds=120, expect=3).stderr
    assert "kubeforge adopt" in cluster.kubeforge("up", expect=4).stderr
    assert cluster.files() == cluster.original_files


def test_rehearsal_aborts_adoption_that_would_stop_pod(cluster):
    """A kubelet that starts rejects a running pod whose node no longer matches its selector."""
    spec = {
        "nodeSelector": {"rehearsal": "yes"},
        "terminationGracePeriodSeconds": 1,
        "containers": [container("sleep", "infinity")],
    }
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "relabeled"}, "spec": spec}
    cluster.kubectl("label", "node/w1", "rehearsal=yes")
    cluster.kubectl("apply", "-f", "-", text=json.dumps(pod))
    try:
        eventually(
            lambda: cluster.get("pod/relabeled")["status"].get("startTime"), seconds=120, what="the pod"
        )
        cluster.kubectl("label", "node/w1", "rehearsal-")
        stopped = cluster.kubeforge("adopt", "--yes", seconds=300, expect=3)
    finally:
        cluster.kubectl("delete", "pod/relabeled")
    assert "stopped by the kubelet (NodeAffinity)" in stopped.stdout and "/relabeled" in stopped.stdout
    assert "--accept-destructive" in stopped.stderr
    assert cluster.files() == cluster.original_files


def test_adoption_restarts_no_container_and_loses_no_request(cluster):
    with watch_health_check_port(cluster):
        busy.run_without_disruption(cluster, "adopt", "--yes")
    assert cluster.hosts() == cluster.original_hosts
    cluster.assert_works("v1.37")
    assert "adoption is open" in cluster.kubeforge("status").stdout
    assert "not finished" in cluster.kubeforge("down", "--yes", expect=9).stderr


def test_adoption_undo_restores_the_files_and_restarts_no_container(cluster):
    with watch_health_check_port(cluster):
        busy.run_with_upstream_kubelets(cluster, "adopt", "--undo", "--yes")
    cluster.assert_works(releases.upstream_version())
    assert cluster.files() == cluster.original_files


def test_adoption_can_keep_upstream_binaries_and_be_undone(cluster):
    version = releases.upstream_version()
    busy.update_settings(
        cluster, upstream={"version": version, "path": str(releases.UPSTREAM), "components": ["all"]}
    )
    try:
        busy.run_with_upstream_kubelets(cluster, "adopt", "--yes")
        cluster.assert_works(version)
        assert cluster.kubeadm.shell("cp1", "systemctl is-active companion-controllers").strip() == "active"
        occupy_health_check_port_during_handover(cluster)
        with watch_health_check_port(cluster):
            busy.run_with_upstream_kubelets(cluster, "adopt", "--undo", "--yes")
    finally:
        busy.update_settings(cluster, upstream={})
    assert cluster.files() == cluster.original_files


def test_killed_adoption_resumes_and_finishes(cluster):
    command = [*kubeforge_command(), "adopt", "--yes", "-i", cluster.inventory]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        try:
            check_removed = "test -e /etc/kubernetes/manifests/kube-apiserver.yaml || echo gone"
            eventually(
                lambda: cluster.kubeadm.shell("cp1", check_removed), seconds=300, what="the first handover"
            )
        finally:
            process.kill()
    cluster.kubeforge("adopt", seconds=900)
    recorded = cluster.get("cm/kubeadm-config", namespace="kube-system")["data"]
    announcement = cluster.kubeforge("adopt", "--finish", seconds=300, expect=3).stdout
    print(announcement)
    assert "delete the DaemonSet kube-system/kube-proxy" in announcement
    started = "systemctl show --property=InvocationID kube-apiserver"
    before = cluster.kubeadm.shell("cp1", started)
    busy.run_without_disruption(cluster, "adopt", "--finish", "--yes")
    assert cluster.kubeadm.shell("cp1", started) == before or "restart kube-apiserver" in announcement
    assert cluster.get("cm/kubeadm-config", namespace="kube-system")["data"] == recorded
    cluster.assert_works("v1.37")
    assert "Nothing to do" in cluster.kubeforge("plan", seconds=300).stdout
    assert "no open adoption" in cluster.kubeforge("adopt", "--undo", expect=9).stderr


def test_down_keeps_container_runtime_and_firewall_of_adopted_cluster(cluster):
    cluster.down()
    assert cluster.hosts() == cluster.original_hosts
    for name in cluster.kubeadm.nodes:
        assert cluster.kubeadm.shell(name, "ctr -n k8s.io containers list -q; ip netns") == ""
