"""With Calico or Cilium, new clusters get DNS pods that NetworkPolicies can select, and old ones stay."""

import asyncio
import datetime
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from kubeforge import api_session
from kubeforge.addons import dns_pods, report
from kubeforge.commands import plan
from kubeforge.config import network_plugins
from kubeforge.dev import launch
from kubeforge.migrations import interface, schedule
from kubeforge.objects import builtin_objects
from kubeforge.state import identity
from kubeforge.status import cluster_status
from tests.component.kubeforge.addon_site import InventoryDirectory, program_directory

_BASE = {"node_storage": {"enabled": False}, "metrics_server": False}
_CLUSTER_DNS = """
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  name: kube-dns-cp1
  namespace: kube-system
  labels:
    kubernetes.io/service-name: kube-dns
    endpointslice.kubernetes.io/managed-by: cluster-dns.kubeforge.io
addressType: IPv4
endpoints: [{addresses: [192.0.2.11], conditions: {ready: true}}]
"""
"""What cluster-dns publishes, which does not run in a development cluster."""
_ALLOW_DNS = """
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: allow-dns, namespace: default}
spec:
  podSelector: {}
  egress:
  - to: [{namespaceSelector: {}, podSelector: {matchLabels: {k8s-app: kube-dns}}}]
    ports: [{port: 53, protocol: UDP}]
"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[launch.RunningCluster]:
    with launch.start(launch.Options(nodes=1)) as running:
        yield running


@pytest.fixture
def site(
    tmp_path: Path, cluster: launch.RunningCluster, monkeypatch: pytest.MonkeyPatch
) -> InventoryDirectory:
    program_directory(tmp_path, monkeypatch)("kubectl", "kubectl")
    directory = InventoryDirectory(tmp_path, cluster.kubeconfig)
    directory.state.pki_dir.mkdir()
    (directory.state.pki_dir / "ca.crt").write_text("not used\n")
    directory.run(
        "kubectl", "delete", "-n", "kube-system", "--ignore-not-found", "svc/kube-dns", "deploy/coredns"
    )
    directory.run("kubectl", "apply", "-f", str(tmp_path / directory.write("slice.yaml", _CLUSTER_DNS)))
    return directory


def _up(site: InventoryDirectory, plugin: str, **settings: Any) -> list[str]:
    """Applies the built-in objects without waiting for nodes, and returns the changes to DNS."""
    site.settings = {**_BASE, "network": {"plugin": plugin}, **settings}

    async def apply() -> list[builtin_objects.Change]:
        async with api_session.connect(site.state) as api:
            return await builtin_objects._apply_objects(api, site.inventory(), site.state, "", dry_run=False)

    return [f"{one.action} {one.name}" for one in asyncio.run(apply()) if one.addon == "cluster-dns"]


def _warnings(site: InventoryDirectory, *, waits: bool = True) -> list[str]:
    return dns_pods.check(site.inventory(), site.state, lambda *_: None, waits=waits)


def _selector(site: InventoryDirectory) -> Any:
    return site.get("service", "kube-dns", "-n", "kube-system")["spec"].get("selector")


@pytest.mark.parametrize("plugin", ["calico", "cilium"])
def test_new_cluster_serves_dns_from_pods_with_the_usual_label(site: InventoryDirectory, plugin: str) -> None:
    assert "create Deployment kube-system/coredns" in _up(site, plugin)
    assert _selector(site) == {"k8s-app": "kube-dns"}
    assert _warnings(site) == []
    # A second pod on the only node would block its drain.
    assert site.get("deployment", "coredns", "-n", "kube-system")["spec"]["replicas"] == 1
    assert site.get("clusterrolebinding", "kubeforge:cluster-dns")
    assert _up(site, plugin) == []

    assert "delete Deployment kube-system/coredns" in _up(site, plugin, dns={"provider": "kubeforge"})
    assert (_selector(site), _warnings(site)) == (None, [])


def test_existing_cluster_keeps_its_dns_and_is_told_how_to_change(site: InventoryDirectory) -> None:
    _up(site, "calico", dns={"provider": "kubeforge"})  # the objects of release 0.4
    assert _up(site, "calico") == []
    assert _selector(site) is None
    [warning] = _warnings(site)
    assert "dns.provider: coredns" in warning


@pytest.mark.parametrize("settings", [{}, {"dns": {"provider": "kubeforge"}}], ids=["default", "explicit"])
def test_up_plan_and_status_name_the_policies_that_block_dns(
    site: InventoryDirectory, tmp_path: Path, settings: dict[str, Any]
) -> None:
    def warnings() -> list[str]:
        async def ask() -> cluster_status.ApiStatus:
            async with api_session.connect(site.state) as api:
                return await cluster_status._ask(api, site.inventory(), datetime.datetime.now(datetime.UTC))

        of_plan = plan.dns_warnings(site.inventory(), site.state)
        return [*_warnings(site), *of_plan, *asyncio.run(ask()).warnings]

    _up(site, "calico", dns={"provider": "kubeforge"})  # the objects of release 0.4
    _up(site, "calico", **settings)
    assert warnings() == (
        [] if settings else [network_plugins.dns_label_warning(site.inventory().settings)] * 3
    )
    site.run("kubectl", "apply", "-f", str(tmp_path / site.write("policy.yaml", _ALLOW_DNS)))
    try:
        of_up, of_plan, of_status = warnings()
        assert of_up == of_plan == of_status
        assert "default/allow-dns" in of_up and "dns.provider: coredns" in of_up
        _up(site, "calico", dns={"provider": "coredns"})
        assert warnings() == []
    finally:
        site.run("kubectl", "delete", "networkpolicy", "allow-dns")


@pytest.mark.parametrize("is_new", [True, False])
def test_listeners_cannot_have_the_port_of_cluster_dns(site: InventoryDirectory, is_new: bool) -> None:
    cluster = identity.Cluster(id="a", name="a", created="", operator="", own_dns_port=is_new)
    site.state.identity_file.write_bytes(msgspec.json.encode(cluster))
    _up(site, "kubeforge", gateway={"enabled": True})
    [ingress_class] = site.get("ingressclass")["items"]
    ports = ingress_class["metadata"]["annotations"]["kubeforge.io/reserved-ports"].split(",")
    assert ("53" in ports) != is_new


@pytest.mark.parametrize("plugin", ["kubeforge", "flannel", "none"])
def test_other_plugins_need_no_dns_image(site: InventoryDirectory, plugin: str) -> None:
    assert "create Deployment kube-system/coredns" not in _up(site, plugin)
    assert (_selector(site), _warnings(site)) == (None, [])


def test_dns_pods_that_do_not_start_are_a_warning_that_names_the_image(site: InventoryDirectory) -> None:
    site.run("kubectl", "cordon", "-l", "kubernetes.io/os=linux")
    try:
        _up(site, "calico", dns={"image": "mirror.example/coredns:1"})
        [warning] = _warnings(site, waits=False)

        async def status() -> str:
            async with api_session.connect(site.state) as api:
                return (await report.addon_statuses(api, site.inventory()))[0].problem

        assert "Deployment kube-system/coredns" in asyncio.run(status())
    finally:
        site.run("kubectl", "uncordon", "-l", "kubernetes.io/os=linux")
    assert "mirror.example/coredns:1" in warning
    assert "cluster-dns serves" in warning


def test_cluster_that_changes_to_calico_gets_dns_pods_first(site: InventoryDirectory) -> None:
    _up(site, "kubeforge")
    site.settings["network"] = {"plugin": "calico"}
    wanted, name = site.inventory(), "network.plugin"
    changes = [interface.Change(kind=name, old={name: "kubeforge"}, new={name: "calico"})]

    async def apply(inventory: Any) -> None:
        async with api_session.connect(site.state) as api:
            await builtin_objects._apply_objects(api, inventory, site.state, "", dry_run=False)

    asyncio.run(apply(schedule.with_old_values(wanted, changes)))
    assert _selector(site) is None
    asyncio.run(apply(schedule.all_steps(changes, wanted)[0].inventory(wanted)))
    assert _selector(site) == {"k8s-app": "kube-dns"}
    assert _up(site, "calico") == []
