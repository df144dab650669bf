"""The API's address and the Service CIDR change on an installed cluster under load."""

import ipaddress
import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.cluster import eventually
from tests.migration import hostile_workloads
from tests.migration.loaded_cluster import FLAG, NAMESPACE, PREFIX, LoadedCluster, running

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LoadedCluster]:
    metal = {"addresses": [f"{PREFIX}.100-{PREFIX}.109"]}
    settings = {"service_cidr": "10.96.0.0/16", "metal_load_balancer": metal}
    with running(tmp_path_factory.mktemp("addresses"), **settings) as site:
        yield site


def has_address(site: LoadedCluster, address: str) -> bool:
    return any(
        site.cluster.on(name, f"ip -brief address show to {address}") for name in ("cp1", "cp2", "cp3")
    )


def test_virtual_ip_and_port_change(site: LoadedCluster) -> None:
    pods = site.pods().keys()
    site.change(api={"vip": f"{PREFIX}.8", "port": 8443})
    assert "api, step 3 of 3" in site.cluster.kubeforge("plan", expect=2, seconds=600).stdout
    with site.undisturbed():
        assert f"--server=https://{PREFIX}.8:8443" in site.up_killed_in_each_step()
    assert site.server() == f"https://{PREFIX}.8:8443" and not has_address(site, f"{PREFIX}.9")
    assert site.pods().keys() == pods


def test_service_cidr_moves(site: LoadedCluster) -> None:
    cluster = site.cluster
    for name in ("first", "second"):
        cluster.kubectl("-n", NAMESPACE, "expose", "deployment/web", f"--name={name}", "--type=LoadBalancer")
        cluster.wait(
            f"service/{name}", condition="jsonpath={.status.loadBalancer.ingress}", namespace=NAMESPACE
        )
    # Without a request, the second Service would get the lower address that becomes free.
    cluster.kubectl("-n", NAMESPACE, "delete", "service", "first")
    status = cluster.get("service", "second", namespace=NAMESPACE)["status"]
    site.change(service_cidr="172.20.0.0/20")
    assert FLAG in cluster.kubeforge("up", expect=4, seconds=600).stderr
    with site.undisturbed():
        site.up_killed_in_each_step(FLAG)
    assert all(
        item["spec"]["clusterIP"].startswith("172.20.") for item in cluster.get("services", "-A")["items"]
    )
    assert cluster.get("service", "second", namespace=NAMESPACE)["status"] == status
    assert "172.20.0.10" in cluster.kubectl("-n", NAMESPACE, "exec", "db-0", "--", "cat", "/etc/resolv.conf")


def test_backup_from_before_the_move_is_restored(site: LoadedCluster) -> None:
    cluster = site.cluster
    assert list((cluster.state / "backups").glob("after-migration-*.db"))
    before = max((cluster.state / "backups").glob("before-migration-*.db"))
    cluster.kubeforge("restore", str(before), "--yes", seconds=900)
    network = ipaddress.ip_network(site.settings["service_cidr"])

    def are_allocated_in_range() -> bool:
        addresses = {item["spec"]["clusterIP"] for item in cluster.get("services", "-A")["items"]}
        allocated = {item["metadata"]["name"] for item in cluster.get("ipaddresses")["items"]}
        return addresses == allocated and all(ipaddress.ip_address(text) in network for text in addresses)

    # The Services of the final check may still be terminating.
    eventually(are_allocated_in_range, seconds=60, what="an IPAddress for each Service")
    request = ("-n", NAMESPACE, "exec", "db-0", "--", "/bin/wget", "-q", "-T", "2", "-O", "-", "http://web/")
    eventually(lambda: cluster.try_kubectl(*request).returncode == 0, seconds=300, what="the Service web")
    cluster.kubectl("delete", "namespace", hostile_workloads.NAMESPACE, seconds=300)


def test_move_applies_add_ons_first_and_stops_at_rejected_replacements(
    site: LoadedCluster, tmp_path: Path
) -> None:
    cluster, tenant = site.cluster, hostile_workloads.NAMESPACE
    marker = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "marker", "namespace": "default"}}
    (manifest := tmp_path / "marker.yaml").write_text(json.dumps(marker))
    site.change(service_cidr="172.24.0.0/20", addons=[{"name": "marker", "manifests": [str(manifest)]}])
    with site.undisturbed():
        site.up_killed_at("service_cidr, step 1 of 4", FLAG)
        cluster.get("configmap", "marker", namespace="default")
        site.up_killed_at("replacing the ServiceCIDR", FLAG)
        cluster.kubectl("label", "namespace", tenant, "pod-security.kubernetes.io/enforce=restricted")
        result = cluster.kubeforge("up", FLAG, seconds=1200, expect=None)
        assert result.returncode and "shop" in result.stderr and hostile_workloads.ready_replicas(cluster)
        cluster.kubectl("label", "namespace", tenant, "pod-security.kubernetes.io/enforce-")
        site.up(FLAG)


def test_service_cidr_grows_and_gets_another_range(site: LoadedCluster) -> None:
    pods = site.pods().keys()
    wider = site.settings["service_cidr"].partition("/")[0] + "/14"
    site.change(service_cidr=wider, extra_service_cidrs=["172.30.0.0/24"])
    with site.undisturbed():
        site.up()
    site.cluster.kubectl("create", "service", "clusterip", "extra", "--tcp=80", "--clusterip=172.30.0.5")
    site.cluster.kubectl("delete", "service", "extra")
    site.change(extra_service_cidrs=None)
    site.up()
    site.cluster.wait("servicecidr/kubeforge-172-30-0-0-24", condition="delete")
    assert [item["spec"]["cidrs"] for item in site.cluster.get("servicecidrs")["items"]] == [[wider]]
    assert site.pods().keys() == pods


def test_virtual_ip_is_removed_and_added(site: LoadedCluster) -> None:
    site.change(api={"vip": f"{PREFIX}.9"})
    site.up()
    for api, address in (({"host": f"{PREFIX}.11"}, f"{PREFIX}.11"), ({"vip": f"{PREFIX}.9"}, f"{PREFIX}.9")):
        site.change(api=api)
        # As on another admin host, only the way to log in to the machines is left.
        for name in ("pki", "files"):
            shutil.rmtree(site.cluster.state / name)
        (site.cluster.state / "revision.json").unlink()
        # Without a load balancer, clients notice when their API server restarts.
        with site.undisturbed(longest_write_gap=30):
            site.up()
        assert site.server() == f"https://{address}:6443"
        assert has_address(site, f"{PREFIX}.9") == ("vip" in api)
