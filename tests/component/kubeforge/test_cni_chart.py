"""A CNI plugin's chart, with real Helm. The chart is our own, and reads the values that Cilium's gets."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kubeforge.dev import launch
from tests.component.kubeforge.addon_site import InventoryDirectory, program_directory

_TEMPLATE = """
{{- $host := .Values.k8sServiceHost | default "" }}
{{- if eq $host "auto" }}
{{- $info := lookup "v1" "ConfigMap" "kube-public" "cluster-info" }}
{{- $host = required "cluster-info is missing" $info.data | pluck "host" | first }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata: {name: agent-config}
data: {values: {{ toJson .Values | quote }}, host: {{ quote $host }}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: agent}
spec:
  selector: {matchLabels: {app: agent}}
  template:
    metadata: {labels: {app: agent}}
    spec:
      containers: [{name: agent, image: example.com/agent:1}]
      volumes: [{name: cni, hostPath: {path: /etc/cni/net.d}}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: operator}
spec:
  replicas: {{ .Values.operator.replicas }}
  selector: {matchLabels: {app: operator}}
  template:
    metadata: {labels: {app: operator}}
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: operator}}}
      containers: [{name: operator, image: example.com/operator:1}]
"""
_CILIUM: dict[str, Any] = {"name": "cilium", "chart": {"name": "./chart"}, "wait": False}
both_helms = pytest.mark.parametrize("site", ["helm-3.12", "helm-4.3"], indirect=True)


@pytest.fixture(scope="module")
def cluster() -> Iterator[launch.RunningCluster]:
    with launch.start(launch.Options(nodes=1)) as running:
        yield running


@pytest.fixture
def site(
    request: pytest.FixtureRequest,
    tmp_path: Path,
    cluster: launch.RunningCluster,
    monkeypatch: pytest.MonkeyPatch,
) -> Iterator[InventoryDirectory]:
    add_program = program_directory(tmp_path, monkeypatch)
    add_program("kubectl", "kubectl")
    add_program("helm", getattr(request, "param", "helm-3.12"))
    directory = InventoryDirectory(tmp_path, cluster.kubeconfig)
    directory.settings = {"network": {"plugin": "cilium"}}
    directory.write("chart/Chart.yaml", {"apiVersion": "v2", "name": "agent", "version": "1.0.0"})
    directory.write("chart/values.yaml", {"operator": {"replicas": 2}})
    directory.write("chart/templates/all.yaml", _TEMPLATE)
    info = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "cluster-info"}}
    info_file = directory.write("info.yaml", {**info, "data": {"host": "192.0.2.99"}})
    directory.run("kubectl", "apply", "-n", "kube-public", "-f", str(tmp_path / info_file))
    yield directory
    directory.settings = {}
    directory.up()


def _installed_values(site: InventoryDirectory) -> Any:
    return json.loads(site.get("configmap", "agent-config", "-n", "kube-system")["data"]["values"])


def test_operator_becomes_ready_on_one_node_and_keeps_the_charts_default_on_two(
    site: InventoryDirectory,
) -> None:
    site.up({**_CILIUM, "namespace": "kube-system", "wait": True, "timeout": "60s"})
    assert _installed_values(site)["operator"] == {"replicas": 1}
    site.groups["workers"] = {"hosts": {"w1": {"ansible_host": "192.0.2.12"}}}
    site.up({**_CILIUM, "namespace": "kube-system"})
    assert _installed_values(site)["operator"] == {"replicas": 2}


def test_value_files_override_derived_values_and_values_override_both(site: InventoryDirectory) -> None:
    site.settings = {"network": {"plugin": "cilium", "mtu": 1400}}
    first = site.write("a.yaml", {"ipam": {"mode": "a", "x": 1}, "MTU": 1, "operator": {"replicas": 3}})
    second = site.write("b.yaml", {"ipam": {"mode": "cluster-pool"}, "routingMode": "tunnel"})
    chart = {"name": "./chart", "value_files": [first, second], "values": {"MTU": 9000}}
    site.up({**_CILIUM, "namespace": "kube-system", "chart": chart})
    assert _installed_values(site) == {
        "ipam": {"mode": "cluster-pool", "x": 1},
        "MTU": 9000,
        "operator": {"replicas": 3},
        "routingMode": "tunnel",
        "kubeProxyReplacement": False,
    }


def test_replacement_without_namespace_is_installed_where_the_built_in_one_is(
    site: InventoryDirectory,
) -> None:
    assert site.up(_CILIUM) == (["create Release kube-system/cilium"], ())
    assert site.up({**_CILIUM, "namespace": "kube-system"}) == ([], ())


@pytest.mark.parametrize(
    ("plugin", "corrected"),
    [("cilium", {}), ("cilium", {"namespace": "kube-system"}), ("none", {"namespace": "kube-system"})],
)
def test_running_cni_plugin_is_not_uninstalled_to_move_it(
    site: InventoryDirectory, plugin: str, corrected: dict[str, str]
) -> None:
    site.settings = {"network": {"plugin": "none"}}
    site.up(_CILIUM)  # This leaves the release and the record as release 0.4 does with `plugin: cilium`.
    uid = site.get("daemonset", "agent", "-n", "default")["metadata"]["uid"]

    site.settings = {"network": {"plugin": plugin}}
    addon = {**_CILIUM, **corrected}
    assert not [line for line in site.plan(addon) if "install" in line or "kube-system" in line]
    _, [warning] = site.up(addon)
    assert "helm uninstall cilium -n default" in warning
    assert site.get("daemonset", "agent", "-n", "default")["metadata"]["uid"] == uid
    assert site.plan(addon) == {}
    assert site.up({**_CILIUM, "namespace": "default"}) == ([], ())

    site.run("helm", "uninstall", "cilium", "-n", "default")
    assert site.up(addon) == (["create Release kube-system/cilium"], ())


def test_other_chart_is_reinstalled_only_if_its_namespace_really_changes(site: InventoryDirectory) -> None:
    site.settings = {}
    addon = {**_CILIUM, "name": "agent"}
    site.up(addon)
    assert site.up({**addon, "namespace": "default"}) == ([], ())
    changes, _ = site.up({**addon, "namespace": "kube-system"})
    assert changes == ["delete Release default/agent", "create Release kube-system/agent"]


@both_helms
def test_plan_of_cni_chart_does_not_report_cluster_info_as_missing(site: InventoryDirectory) -> None:
    site.settings |= {"kube_proxy": False}
    addon = {**_CILIUM, "namespace": "kube-system"}
    assert site.plan(addon)["cilium: install Release kube-system/cilium"] == "@ the release is new"
    site.up(addon)
    changed = {**addon, "chart": {"name": "./chart", "values": {"debug": True}}}
    planned = site.plan(changed)
    assert planned["cilium: upgrade Release kube-system/cilium"] == "@ the chart or its values changed"


@both_helms
def test_plan_evaluates_lookup_in_any_new_chart_or_says_that_helm_cannot(site: InventoryDirectory) -> None:
    site.settings = {}
    planned = site.plan({"name": "agent", "chart": {"name": "./chart", "values": {"k8sServiceHost": "auto"}}})
    if site.run("helm", "version", "--short").startswith("v3.12"):
        assert "Helm 3.12 cannot evaluate lookup" in planned["agent: install Release default/agent"]
    else:
        assert "agent: create ConfigMap default/agent-config" in planned
