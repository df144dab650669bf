"""The settings that keep tenants apart can be turned on in a running cluster, and off again."""

import contextlib
import http.client
import json
from collections.abc import Iterator

import pytest
import yaml

from tests.e2e.cluster import Cluster, Object, copy_inventory, eventually, service, web_deployment
from tests.support import gateways

PREFIX = "10.82.57"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    inventory = copy_inventory("single.yml", name="e2e-tenants", network=f"{PREFIX}.0/24")
    created = Cluster(tmp_path_factory.mktemp("tenants"), "e2e-tenants", inventory)
    try:
        configure(created, is_on=False)
        yield created
    finally:
        created.down()


def write_settings(cluster: Cluster, *, is_on: bool) -> None:
    inventory = yaml.safe_load(cluster.inventory.read_text())
    inventory["all"]["vars"]["kubeforge"] |= {
        "gateway": {"enabled": True, "exclusive_hosts": is_on, "restrict_auth_urls": is_on},
        "deny_external_ips": is_on,
        "clean_up_legacy_tokens": is_on,
    }
    cluster.inventory.write_text(yaml.safe_dump(inventory))


def configure(cluster: Cluster, *, is_on: bool) -> None:
    write_settings(cluster, is_on=is_on)
    cluster.up()


def ingress(name: str, host: str, path: str = "/", **annotations: str) -> Object:
    item = gateways.ingress(name, host, {path: "web"}, **annotations)
    metadata = {"name": name, "annotations": item["metadata"]["annotations"]}
    return {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "Ingress",
        "metadata": metadata,
        "spec": item["spec"],
    }


def status_of(host: str, path: str = "/") -> int:
    with contextlib.closing(http.client.HTTPConnection(f"{PREFIX}.11", timeout=5)) as connection:
        try:
            connection.request("GET", path, headers={"Host": host})
            return connection.getresponse().status
        except OSError:
            return 0


def expect(cluster: Cluster, *, is_on: bool) -> None:
    def statuses() -> list[int]:
        return [status_of(host) for host in ("shop.example", "own-auth.example", "foreign-auth.example")]

    expected = [200, 200, 403] if is_on else [503, 200, 503]
    eventually(statuses, lambda actual: actual == expected, what=f"the statuses {expected}")
    eventually(
        lambda: "kubeforge.io/owned-hosts" in cluster.kubectl("get", "namespace", "default", "-o", "yaml"),
        lambda is_recorded: is_recorded == is_on,
        what="the record of the hosts",
    )
    text = json.dumps(service("new", externalIPs=["192.0.2.81"]))
    result = cluster.try_kubectl("create", "--dry-run=server", "-f", "-", text=text)
    assert ("Use of external IPs is denied" in result.stderr) == is_on, result.stderr
    unit = cluster.on("node1", "cat", "/etc/systemd/system/kube-controller-manager.service")
    assert ("-legacy-serviceaccount-token-cleaner-controller" in unit) != is_on


def test_tenant_settings_are_turned_on_and_off(cluster: Cluster) -> None:
    auth_url = "http://web.default.svc.cluster.local/"
    cluster.apply(
        *(web_deployment("web", 1), service("web"), service("outside", externalIPs=["192.0.2.80"])),
        *(ingress("shop", "shop.example"), ingress("auth", "own-auth.example", auth_url=auth_url)),
        namespace="default",
    )
    cluster.kubectl("create", "namespace", "other")
    # This namespace has no Service, so its paths return 503.
    intruder = ingress("intruder", "shop.example")
    intruder["spec"]["rules"][0]["http"]["paths"][0]["pathType"] = "Exact"
    intruders = (intruder, ingress("auth", "foreign-auth.example", auth_url=auth_url))
    cluster.apply(*intruders, namespace="other")
    expect(cluster, is_on=False)

    write_settings(cluster, is_on=True)
    refusal = cluster.kubeforge("up", seconds=600, expect=3).stderr
    assert all(name in refusal for name in ("host_namespaces", "auth_url_hosts", "allowed_external_ips"))
    cluster.kubectl("-n", "other", "delete", "ingresses", "--all")
    cluster.kubectl("-n", "default", "delete", "service", "outside")
    cluster.up()
    cluster.apply(*intruders, namespace="other")
    expect(cluster, is_on=True)
    cluster.up()  # A tenant cannot block it any more.

    configure(cluster, is_on=False)
    expect(cluster, is_on=False)
