"""What a migrated cluster relies on: DNS settings, CoreDNS, a proxy, the class `nginx` and Prometheus."""

import base64
import contextlib
import http.client
import http.server
import os
import re
import shutil
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from kubeforge.software.bundle import oci
from tests.component.cluster_dns.name_server import name_server
from tests.component.monitoring import prometheus
from tests.e2e.cluster import (
    Cluster,
    container,
    copy_inventory,
    eventually,
    idle_pod,
    pod,
    run,
    service,
    web_deployment,
)

HOST, NODE = "10.82.39.1", "10.82.39.11"
PASSWORD = 'top"secret $x'


@pytest.fixture(scope="module")
def migrated_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    inventory = copy_inventory("single.yml", name="e2e-migrated", network="10.82.39.0/24")
    inventory["all"]["vars"]["kubeforge"] |= {
        "datastore": "etcd",
        "dns": {
            "address": "10.96.0.3",
            "upstream_servers": [f"{HOST}:15353"],
            "stub_domains": {"corp.example": [f"{HOST}:15354"]},
            "hosts": {"git.corp.example": ["192.0.2.7"]},
        },
        "http_proxy": {"url": f"http://{HOST}:13128", "username": "me", "password": PASSWORD},
        "gateway": {"enabled": True, "nginx_class": True},
        "monitoring": {"enabled": True},
    }
    new_cluster = Cluster(tmp_path_factory.mktemp("migrated"), "e2e-migrated", inventory)
    try:
        new_cluster.up()
        new_cluster.apply(idle_pod("client"), web_deployment("web", 1), service("web"), namespace="default")
        new_cluster.wait("pod/client", condition="condition=Ready", namespace="default")
        with name_server("192.0.2.1", HOST, 15353), name_server("192.0.2.2", HOST, 15354):
            yield new_cluster
    finally:
        new_cluster.down()


def update_settings(cluster: Cluster, **settings: Any) -> None:
    inventory = yaml.safe_load(cluster.inventory.read_text())
    inventory["all"]["vars"]["kubeforge"] |= settings
    cluster.inventory.write_text(yaml.safe_dump(inventory))


def assert_names_resolve(cluster: Cluster) -> None:
    names = {"a.example": "192.0.2.1", "a.corp.example": "192.0.2.2", "git.corp.example": "192.0.2.7"}
    for name, address in names.items():
        output = cluster.kubectl("exec", "client", "--", "nslookup", "-type=a", f"{name}.")
        assert address in output and "10.96.0.3" in output


def test_pods_resolve_names_with_custom_dns_settings(migrated_cluster: Cluster) -> None:
    assert_names_resolve(migrated_cluster)


def test_apt_and_containerd_authenticate_to_http_proxy(migrated_cluster: Cluster) -> None:
    credentials: dict[str, str] = {}

    class Refusing(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            credentials[self.path] = base64.b64decode(self.headers["Proxy-Authorization"].split()[1]).decode()
            self.send_error(403)

        do_CONNECT = do_GET

    with http.server.HTTPServer((HOST, 13128), Refusing) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        migrated_cluster.on(
            "node1", "/usr/lib/apt/apt-helper download-file http://apt.example/a /tmp/a", expect=None
        )
        migrated_cluster.apply(
            pod("pull", container("true", image="registry.example/app")), namespace="default"
        )
        eventually(lambda: credentials, lambda received: len(received) == 2, what="both requests")
        proxy.shutdown()
    migrated_cluster.kubectl("delete", "pod", "pull", "--wait=false")
    assert credentials == dict.fromkeys(("http://apt.example/a", "registry.example:443"), f"me:{PASSWORD}")
    readable = "runuser -u nobody -- grep -rs 13128 /etc; systemctl show containerd; journalctl"
    assert "top%22secret" not in migrated_cluster.on("node1", readable)
    assert not run("grep", "-rlE", "top.{1,3}secret", migrated_cluster.state / "logs", expect=1).stdout


def test_nginx_class_ingress_supports_basic_and_external_auth(migrated_cluster: Cluster) -> None:
    migrated_cluster.kubectl("create", "secret", "generic", "users", "--from-literal=auth=ana:{PLAIN}x")
    annotations = ("type=basic", "secret=users", "url=http://web.default.svc.cluster.local")
    flags = (f"--annotation=nginx.ingress.kubernetes.io/auth-{annotation}" for annotation in annotations)
    migrated_cluster.kubectl("create", "ingress", "web", "--class=nginx", "--rule=/*=web:80", *flags)

    def status(credentials: bytes) -> int:
        with contextlib.closing(http.client.HTTPConnection(NODE, timeout=30)) as connection:
            connection.request(
                "GET", "/", headers={"Authorization": b"Basic " + base64.b64encode(credentials)}
            )
            return connection.getresponse().status

    eventually(lambda: status(b"ana:x"), lambda code: code == 200, what="the Ingress is served")
    assert status(b"ana:y") == 401


def test_prometheus_scrapes_every_component(migrated_cluster: Cluster, tmp_path: Path) -> None:
    migrated_cluster.kubectl("create", "serviceaccount", "prometheus")
    binding = ("--clusterrole=system:monitoring", "--serviceaccount=default:prometheus")
    migrated_cluster.kubectl("create", "clusterrolebinding", "prometheus", *binding)
    monitor_job = prometheus.scrape_config_for_service_monitor(
        migrated_cluster.get, migrated_cluster.kubectl("create", "token", "prometheus").strip()
    )
    standard = [
        {key: monitor_job[key] for key in ("scheme", "bearer_token", "tls_config")}
        | {
            "job_name": path,
            "metrics_path": path,
            "static_configs": [{"targets": [f"{NODE}:{port}" for port in ports]}],
        }
        for path, ports in {
            "/metrics": (6443, 10250),
            "/metrics/slis": (6443, 10250, 10257, 10259),
            "/metrics/cadvisor": (10250,),
            "/metrics/probes": (10250,),
        }.items()
    ]
    jobs = {
        *("kube-scheduler", "kube-controller-manager", "kube-etcd", "kube-proxy", "kube-network", "gateway"),
        *("gateway-haproxy", "cluster-dns", "node-storage", "metrics-server", "metrics-relay"),
        *(job_config["job_name"] for job_config in standard),
    }
    with prometheus.running_prometheus(tmp_path, monitor_job, *standard) as get:
        eventually(
            lambda: {
                (target["labels"]["job"], target["lastError"] or target["health"])
                for target in get("targets")["activeTargets"]
            },
            lambda states: states == {(job, "up") for job in jobs},
            what="all targets are up",
        )
        alerted = set(re.findall(r"kubeforge_(?!logs)\w+", str(prometheus.RULES)))
        assert alerted | {"etcd_server_has_leader", "haproxy_process_nbthread"} <= set(
            get("label/__name__/values")
        )
        assert {"/etc/kubernetes/pki/etcd/server.crt", "/etc/kubernetes/metrics-relay.conf"} <= set(
            get("label/path/values")
        )


def test_plan_has_no_changes_with_migrated_settings(migrated_cluster: Cluster) -> None:
    migrated_cluster.kubeforge("plan", seconds=300)


def test_coredns_replaces_cluster_dns_and_migrated_settings_are_removable(migrated_cluster: Cluster) -> None:
    executable = shutil.which("coredns")
    if executable is None:
        pytest.skip("needs coredns on the PATH")
    image, arch = "localhost/coredns:test", os.uname().machine
    layers = [oci.build_layer([oci.File(path="coredns", data=Path(executable).read_bytes())])]
    archive = migrated_cluster.inventory.with_name("coredns.tar")
    oci.write_image(archive, name=image, arch=arch, layers=layers, config={"Entrypoint": ["/coredns"]})
    dns = migrated_cluster.settings["dns"]
    update_settings(
        migrated_cluster,
        dns=dns | {"provider": "coredns", "image": image},
        images={"archives": [archive.name]},
    )
    update_settings(migrated_cluster, http_proxy={}, monitoring={})
    migrated_cluster.up()
    assert "ErrImagePull" not in migrated_cluster.kubectl("get", "events", "--namespace=kube-system")
    assert_names_resolve(migrated_cluster)
    assert (
        migrated_cluster.on("node1", "systemctl is-active cluster-dns metrics-relay", expect=None).split()
        == ["inactive"] * 2
    )
    assert not migrated_cluster.on(
        "node1", "grep -rl :13128 /etc /proc/$(pidof containerd)/environ", expect=None
    )
    # The namespace of the verification is still terminating.
    lasting = "--field-selector=metadata.namespace!=kubeforge-verify"
    listing = migrated_cluster.kubectl("get", "services,endpointslices", "-A", lasting)
    assert not re.search("kubeforge-|kube-dns-node1", listing)
    migrated_cluster.kubeforge("plan", seconds=300)

    # Sending the archives early must not keep `up` from repairing the container runtime.
    migrated_cluster.on("node1", "systemctl stop containerd")
    update_settings(migrated_cluster, dns=dns)
    migrated_cluster.up()
    assert_names_resolve(migrated_cluster)
    assert not migrated_cluster.get("deployments", namespace="kube-system")["items"]
