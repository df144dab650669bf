"""Generates Services and EndpointSlices from a seed. Every Service has a TCP and a UDP port."""

import random
from dataclasses import dataclass

NODE, ZONE = "node-1", "zone-a"
#: Two pods on the node under test, and two on another node.
PODS = {"local-a": "10.244.1.2", "local-b": "10.244.1.3", "remote-a": "10.244.2.2", "remote-b": "10.244.2.3"}
TARGET_PORT = 8080
_CONDITIONS = (
    *[{"ready": True, "serving": True, "terminating": False}] * 4,
    {},
    {"ready": False, "serving": False, "terminating": False},
    {"ready": False, "serving": True, "terminating": True},
    {"ready": False, "serving": False, "terminating": True},
    {"ready": False, "terminating": True},
    {"ready": True, "serving": False},
)
_SOURCE_RANGES = (
    [],
    [],
    ["192.0.2.0/25"],
    [" 192.0.2.1/32 "],
    ["10.244.0.0/16", "10.244.1.0/24"],
    ["0.0.0.0/0", "10.0.0.0/8"],
)


@dataclass(frozen=True)
class Scenario:
    """``slices`` has the Service's EndpointSlices at the start, and after they are replaced."""

    name: str
    service: dict
    slices: tuple[list[dict], list[dict]]
    #: The address and port by kind of address. A NodePort has no address of its own.
    frontends: dict[str, tuple[str, int]]


def generate_scenario(number: int) -> Scenario:
    choose = random.Random(number)
    name, host = f"s{number}", f"{number // 200 + 1}.{number % 200 + 1}"
    kind = choose.choice(("ClusterIP", "NodePort", "LoadBalancer", "LoadBalancer"))
    ports = [{"name": protocol.lower(), "protocol": protocol, "port": 80} for protocol in ("TCP", "UDP")]
    spec = {"type": kind, "clusterIP": f"10.96.{host}", "ports": ports}
    spec["internalTrafficPolicy"] = choose.choice(("Cluster", "Cluster", "Local"))
    service = {"metadata": {"name": name}, "spec": spec}
    frontends = {"cluster": (spec["clusterIP"], 80)}
    if choose.random() < 0.3:
        spec["externalIPs"] = [f"198.18.{host}"]
        frontends["external"] = (spec["externalIPs"][0], 80)
    if kind != "ClusterIP":
        frontends["node-port"] = ("", 30100 + number)
        for port in ports:
            port["nodePort"] = 30100 + number
    if len(frontends) > 1:
        spec["externalTrafficPolicy"] = choose.choice(("Cluster", "Local"))
    if kind == "LoadBalancer":
        spec["loadBalancerSourceRanges"] = choose.choice(_SOURCE_RANGES)
        ingress = {"ip": f"198.19.{host}", "ipMode": choose.choice(("VIP", "VIP", "VIP", "Proxy"))}
        service["status"] = {"loadBalancer": {"ingress": [ingress]}}
        frontends["load-balancer"] = (ingress["ip"], 80)
        if spec["externalTrafficPolicy"] == "Local":
            spec["healthCheckNodePort"] = 31500 + number
    # With a Local policy, a client can be tied to two pods, in a random order.
    if choose.random() < 0.3 and "Local" not in spec.values():
        spec["sessionAffinity"] = "ClientIP"
    if choose.random() < 0.03:
        service["metadata"]["labels"] = {"service.kubernetes.io/service-proxy-name": "other"}
    return Scenario(
        name,
        service,
        (_random_endpoint_slices(name, choose), _random_endpoint_slices(name, choose)),
        frontends,
    )


def _random_endpoint_slices(service: str, choose: random.Random) -> list[dict]:
    """Two slices with up to three pods. No address is in both, because upstream would pick one at random."""
    hints = choose.choice(("", "", "zones", "nodes", "both"))
    pods = choose.sample(sorted(PODS), choose.choice((0, 1, 1, 2, 2, 3, 3)))
    first = [_endpoint(pod, choose.choice(_CONDITIONS), hints, choose) for pod in pods]
    second = [first.pop()] if len(first) > 1 and choose.random() < 0.3 else []
    return [
        endpoint_slice(service, index, part) for index, part in enumerate(choose.sample([first, second], 2))
    ]


def _endpoint(pod: str, conditions: dict, hints: str, choose: random.Random) -> dict:
    node = NODE if pod.startswith("local") else "node-2"
    endpoint = {"addresses": [PODS[pod]], "conditions": conditions, "nodeName": node}
    if hints and choose.random() < 0.9:
        endpoint["hints"] = {}
        if hints != "nodes":
            endpoint["hints"]["forZones"] = [{"name": choose.choice((ZONE, "zone-b"))}]
        if hints != "zones":
            endpoint["hints"]["forNodes"] = [{"name": node}]
    return endpoint


def endpoint_slice(service: str, index: int, endpoints: list[dict]) -> dict:
    return {
        "metadata": {"name": f"{service}-{index}", "labels": {"kubernetes.io/service-name": service}},
        "addressType": "IPv4",
        "endpoints": endpoints,
        "ports": [
            {"name": protocol.lower(), "protocol": protocol, "port": TARGET_PORT}
            for protocol in ("TCP", "UDP")
        ],
    }
