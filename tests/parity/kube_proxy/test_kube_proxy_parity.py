"""Compares where packets arrive with upstream's kube-proxy and with ours, in nftables and iptables mode.

A scenario's outcome has, for each client and each address of its Service, whether TCP connects, which pods
get UDP flows and which source address they see. It is taken again after the EndpointSlices are replaced.
"""

import contextlib
import http.client
import json
from collections.abc import Iterator, Sequence
from pathlib import Path

import httpx
import pytest

from tests.component.netns import enter_namespace
from tests.parity import outcomes
from tests.parity.api_server import api_server
from tests.parity.implementations import Implementation, running_process
from tests.parity.kube_proxy import packets, scenarios
from tests.parity.kube_proxy.scenarios import NODE, PODS, Scenario
from tests.support.waiting import eventually

ALL = [scenarios.generate_scenario(number) for number in range(500)]
SAMPLE = ALL[:60]
MODES = ("nftables", "iptables")
#: Settings other than the defaults. Each is tested with the first scenarios.
VARIANTS = {
    "masquerade-all": {"nftables": {"masqueradeAll": True}, "iptables": {"masqueradeAll": True}},
    "no-cluster-cidr": {"clusterCIDR": ""},
    "host-bits": {"clusterCIDR": "10.244.0.1/16", "nodePortAddresses": ["192.0.2.77/24"]},
    "keywords": {"nodePortAddresses": ["10.0.0.0/8", "localhost", "primary"]},
    "bridge": {
        "detectLocalMode": "BridgeInterface",
        "detectLocal": {"bridgeInterface": "cni0"},
        "nodePortAddresses": ["10.0.0.0/8", "0.0.0.0/0"],
    },
}
_VARIANT_SAMPLE = ALL[:20]
_SERVICES = "/api/v1/namespaces/default/services"
_SLICES = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"
#: The Service whose EndpointSlice is written last, so that it shows when kube-proxy has applied all others.
_MARKER = ("outside", "10.96.0.99", 80)


def _recording_path(mode: str) -> Path:
    return Path(__file__).with_name(f"upstream_{mode}.json")


@contextlib.contextmanager
def _running_cluster(ours: Implementation, selected: Sequence[Scenario], directory: Path) -> Iterator[tuple]:
    """Yields the network, an API client and a kubeconfig. The API server runs on the node's loopback."""
    with (
        packets.Network() as network,
        enter_namespace(network.node),
        api_server(ours, directory) as server,
        server.client() as api,
    ):
        node = {"metadata": {"name": NODE, "labels": {"topology.kubernetes.io/zone": scenarios.ZONE}}}
        node["status"] = {"addresses": [{"type": "InternalIP", "address": packets.NODE_ADDRESS}]}
        api.post("/api/v1/nodes", json=node).raise_for_status()
        ports = [{"name": "udp", "protocol": "UDP", "port": 80}]
        marker = {"metadata": {"name": "marker"}, "spec": {"clusterIP": _MARKER[1], "ports": ports}}
        for service in (marker, *(scenario.service for scenario in selected)):
            created = api.post(_SERVICES, json=service).raise_for_status().json()
            if "status" in service:
                path = f"{_SERVICES}/{created['metadata']['name']}/status"
                api.put(path, json=created | {"status": service["status"]}).raise_for_status()
        yield network, api, server.kubeconfig("system:kube-proxy", "")


def _write_slices(api: httpx.Client, selected: Sequence[Scenario], phase: int) -> None:
    marker = scenarios.endpoint_slice("marker", 0, [{"addresses": [list(PODS.values())[phase]]}])
    for item in (*(item for scenario in selected for item in scenario.slices[phase]), marker):
        response = api.put(f"{_SLICES}/{item['metadata']['name']}", json=item)
        (api.post(_SLICES, json=item) if response.status_code == 404 else response).raise_for_status()


def _run_scenarios(
    proxy: Implementation,
    mode: str,
    cluster: tuple,
    selected: Sequence[Scenario],
    directory: Path,
    variant: str = "",
) -> dict:
    network, api, kubeconfig = cluster
    configuration = {
        "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
        "kind": "KubeProxyConfiguration",
        "clientConnection": {"kubeconfig": str(kubeconfig)},
        "clusterCIDR": "10.244.0.0/16",
        "conntrack": {"maxPerCore": 0},  # The table's size is not the namespace's own.
        "hostnameOverride": NODE,
        "mode": mode,
        "oomScoreAdj": 0,
        **VARIANTS.get(variant, {}),
    }
    file, log = directory / "kube-proxy.json", directory / f"kube-proxy-{proxy.name}.log"
    file.write_text(json.dumps(configuration))
    results = {scenario.name: {} for scenario in selected}
    _write_slices(api, selected, 0)
    with running_process([*proxy.command("kube-proxy"), f"--config={file}"], log):
        for phase, pod in enumerate(list(PODS)[:2]):
            if phase:
                _write_slices(api, selected, phase)
            eventually(
                lambda pod=pod: pod in dict(network.send([_MARKER], flows=1)[_MARKER]),
                f"the rules; see {log}",
                240,
            )
            for name, outcome in _probe_scenarios(network, selected).items():
                results[name] |= {f"{phase} {key}": value for key, value in outcome.items()}
    network.node.exec("nft", "flush", "ruleset")
    return results


def _probe_scenarios(network: packets.Network, selected: Sequence[Scenario]) -> dict[str, dict]:
    probes = {
        (scenario.name, kind, client): (client, address or packets.NODE_ADDRESS, port)
        for scenario in selected
        for kind, (address, port) in scenario.frontends.items()
        for client in packets.CLIENTS
    }
    connections = network.connect(list(probes.values()))
    arrivals = network.send([probe for probe, result in connections.items() if result == "accepted"])
    results = {}
    for scenario in selected:
        spec = scenario.service["spec"]
        outcome = results[scenario.name] = {}
        for kind in scenario.frontends:
            for client in packets.CLIENTS:
                probe = probes[scenario.name, kind, client]
                reached = sorted(f"{pod} from {source}" for pod, source in arrivals[probe])
                # Session affinity picks its pod at random.
                pods = f"{len(reached)} pod" if "sessionAffinity" in spec else ", ".join(reached)
                outcome[f"{client} to {kind}"] = pods if reached else connections[probe]
        if "healthCheckNodePort" in spec and "labels" not in scenario.service["metadata"]:
            port = spec["healthCheckNodePort"]
            outcome["health"] = eventually(
                lambda port=port: _health_check_response(port), "the health check", passing=(OSError,)
            )
    return results


def _health_check_response(port: int) -> str:
    with contextlib.closing(http.client.HTTPConnection(packets.NODE_ADDRESS, port, timeout=30)) as connection:
        connection.request("GET", "/")
        response = connection.getresponse()
        return f"{response.status} {json.loads(response.read())['localEndpoints']}"


@pytest.mark.parametrize("mode", MODES)
def test_kube_proxy_routes_packets_like_upstream(mode, upstream, ours, tmp_path):
    with _running_cluster(ours, ALL, tmp_path) as cluster:
        expected = _run_scenarios(upstream, mode, cluster, ALL, tmp_path)
        outcomes.write_recording(
            _recording_path(mode), {scenario.name: expected[scenario.name] for scenario in SAMPLE}
        )
        actual = _run_scenarios(ours, mode, cluster, ALL, tmp_path)
    outcomes.assert_same(expected, actual)


@pytest.mark.parametrize("mode", MODES)
def test_kube_proxy_routes_packets_like_upstream_recording(mode, ours, tmp_path):
    with _running_cluster(ours, SAMPLE, tmp_path) as cluster:
        actual = _run_scenarios(ours, mode, cluster, SAMPLE, tmp_path)
    outcomes.assert_same(outcomes.read_recording(_recording_path(mode)), actual)


@pytest.mark.parametrize("variant", VARIANTS)
@pytest.mark.parametrize("mode", MODES)
def test_kube_proxy_settings_work_like_upstream(mode, variant, upstream, ours, tmp_path):
    with _running_cluster(ours, _VARIANT_SAMPLE, tmp_path) as cluster:
        expected, actual = (
            _run_scenarios(proxy, mode, cluster, _VARIANT_SAMPLE, tmp_path, variant)
            for proxy in (upstream, ours)
        )
    if (mode, variant) == ("nftables", "bridge"):
        outcomes.write_recording(_recording_path(variant), expected)
    outcomes.assert_same(expected, actual)


def test_kube_proxy_settings_work_like_upstream_recording(ours, tmp_path):
    with _running_cluster(ours, _VARIANT_SAMPLE, tmp_path) as cluster:
        actual = _run_scenarios(ours, "nftables", cluster, _VARIANT_SAMPLE, tmp_path, "bridge")
    outcomes.assert_same(outcomes.read_recording(_recording_path("bridge")), actual)
