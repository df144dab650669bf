"""DNS names of the cluster, Services and pods. Source: test/e2e/network/dns.go."""

import pytest

from tests.conformance.conftest import Namespace, shell, unique_name
from tests.e2e.cluster import Object, eventually, pod, service

conformance = pytest.mark.conformance
_DNS = "[sig-network] DNS should"
_ZONE = "cluster.local"


def _nslookup(namespace: Namespace, client: str, name: str, kind: str = "a") -> str:
    """The output of busybox's nslookup for a name, including errors."""
    return namespace.execute(client, "sh", "-c", f"nslookup -type={kind} {name} 2>&1 || true")


def _wait_for_dns_record(
    namespace: Namespace, client: str, name: str, expected_value: str, kind: str = "a"
) -> None:
    eventually(
        lambda: _nslookup(namespace, client, name, kind),
        lambda text: expected_value in text,
        what=f"{kind} of {name}",
    )


def _wait_for_resolution(namespace: Namespace, client: str, name: str, *addresses: str) -> None:
    """Resolves a name as programs do, using /etc/hosts and the search list."""
    eventually(
        lambda: namespace.execute(client, "sh", "-c", f"resolve {name} || true").split(),
        lambda actual: sorted(actual) == sorted(addresses),
        what=f"{name}: {addresses}",
    )


def _run_client_pod(namespace: Namespace, name: str, app: str = "", **spec: object) -> Object:
    return namespace.run(pod(name, shell("exec sleep 600"), labels={"app": app or name}, **spec))


@conformance(
    f"{_DNS} provide DNS for the cluster",
    f"{_DNS} provide /etc/hosts entries for the cluster",
    f"{_DNS} provide DNS for pods for Hostname",
    f"{_DNS} provide DNS for pods for Subdomain",
)
def test_dns_resolves_cluster_names_and_pod_hostnames(shared: Namespace) -> None:
    name = unique_name("subdomain")
    shared.make("v1", "services", service(name, clusterIP="None", ports=[{"port": 1234, "name": "http"}]))
    address = _run_client_pod(shared, name, hostname="querier", subdomain=name)["status"]["podIP"]
    api = shared.api.get("/api/v1/namespaces/default/services/kubernetes")["spec"]["clusterIP"]
    for suffix in ("", ".svc", f".svc.{_ZONE}"):
        _wait_for_resolution(shared, name, f"kubernetes.default{suffix}", api)
    full = f"querier.{name}.{shared.name}.svc.{_ZONE}"
    assert shared.execute(name, "hostname", "-f").strip() == full
    assert f"{address}\t{full}\tquerier" in shared.execute(name, "cat", "/etc/hosts")
    _wait_for_resolution(shared, name, "querier", address)
    _wait_for_dns_record(shared, name, full, f"Address: {address}")
    _wait_for_dns_record(shared, name, f"{name}.{shared.name}.svc.{_ZONE}", f"Address: {address}")


@conformance(
    f"{_DNS} provide DNS for services", f"{_DNS} resolve DNS of partial qualified names for services"
)
def test_dns_resolves_service_addresses_and_srv_records(shared: Namespace) -> None:
    name, client = unique_name("named"), unique_name("client")
    ports = [{"name": "http", "port": 80}]
    headless = f"{name}-headless"
    shared.make("v1", "services", service(headless, selector={"app": name}, clusterIP="None", ports=ports))
    address = shared.make("v1", "services", service(name, ports=ports))["spec"]["clusterIP"]
    pod_ip = _run_client_pod(shared, client, name)["status"]["podIP"]
    for suffix in ("", f".{shared.name}", f".{shared.name}.svc"):
        _wait_for_resolution(shared, client, f"{headless}{suffix}", pod_ip)
        _wait_for_resolution(shared, client, f"{name}{suffix}", address)
    for service_name, expected_ip in ((headless, pod_ip), (name, address)):
        full = f"{service_name}.{shared.name}.svc.{_ZONE}"
        _wait_for_dns_record(shared, client, full, f"Address: {expected_ip}")
        _wait_for_dns_record(shared, client, f"_http._tcp.{full}", "80 ", "srv")
        reverse = ".".join(reversed(expected_ip.split("."))) + ".in-addr.arpa"
        _wait_for_dns_record(shared, client, reverse, full, "ptr")


@conformance(f"{_DNS} provide DNS for ExternalName services")
def test_external_name_service_resolves_to_cname_until_changed_to_cluster_ip(shared: Namespace) -> None:
    name = unique_name("external")
    _run_client_pod(shared, name)
    body = {"metadata": {"name": name}, "spec": {"type": "ExternalName", "externalName": "foo.example.com"}}
    shared.make("v1", "services", body)
    full = f"{name}.{shared.name}.svc.{_ZONE}"
    _wait_for_dns_record(shared, name, full, "canonical name = foo.example.com", "cname")
    path = shared.path("v1", "services", name)
    shared.api.update_with_retry(path, lambda obj: obj["spec"].update(externalName="bar.example.com"))
    _wait_for_dns_record(shared, name, full, "canonical name = bar.example.com", "cname")

    def to_address(obj: Object) -> None:
        obj["spec"] = {"type": "ClusterIP", "ports": [{"port": 80, "name": "http", "protocol": "TCP"}]}

    address = shared.api.update_with_retry(path, to_address)["spec"]["clusterIP"]
    _wait_for_dns_record(shared, name, full, f"Address: {address}")


@conformance(f"{_DNS} support configurable pod DNS nameservers")
def test_pod_dns_config_sets_custom_nameservers(shared: Namespace) -> None:
    name = unique_name("custom")
    config = {"nameservers": ["1.1.1.1"], "searches": ["resolv.conf.local"]}
    options = [{"name": "ndots", "value": "2"}, {"name": "edns0"}]
    _run_client_pod(shared, name, dnsPolicy="None", dnsConfig={**config, "options": options})
    lines = shared.execute(name, "cat", "/etc/resolv.conf").splitlines()
    assert lines == ["search resolv.conf.local", "nameserver 1.1.1.1", "options ndots:2 edns0"]
