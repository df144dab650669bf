"""Generates sequences for the Endpoints, EndpointSlice and mirroring controllers."""

import random
from typing import Any

from tests.parity.controllers import nodes
from tests.parity.controllers.steps import (
    PODS_STOP,
    Action,
    Sequence,
    create,
    delete,
    delete_with_finalizer,
    patch_metadata,
    patch_spec,
    pod_spec,
    random_propagation_policy,
    random_sequence,
    random_subset,
    remove_finalizers,
    set_pod_state,
)

_SELECTOR = {"app": "web"}
_SLICE_WRITES = ("CREATE-endpointslices", "UPDATE-endpointslices", "DELETE-endpointslices")
_ZONE = "topology.kubernetes.io/zone"


def _ports(rng: random.Random) -> list[dict[str, Any]]:
    candidates = [
        {"name": "number", "port": 80, "targetPort": 8080, **random_subset(rng, appProtocol="http")},
        {"name": "named", "port": 81, "targetPort": "http"},
        {"name": "udp", "port": 53, "protocol": "UDP"},
    ]
    return rng.sample(candidates, rng.randint(1, 2))


def selected_pods(rng: random.Random) -> Sequence:
    def pod(number: int) -> Action:
        addresses = rng.choice((f"10.1.0.{number + 1}", f"10.1.0.{number + 1},fd00::{number + 1}"))
        spec = pod_spec(
            nodeName=nodes.name(number % 2), **random_subset(rng, 0.4, hostname="host", subdomain="web")
        )
        port = {"name": "http", "containerPort": rng.choice((8000, 8001))}
        spec["containers"][0] |= random_subset(rng, 0.7, ports=[port])
        metadata = {"labels": _SELECTOR, "annotations": {"addresses": addresses}}
        return create("Pod", f"pod-{number}", metadata, spec=spec)

    def service() -> Action:
        spec = {"selector": _SELECTOR, "ports": _ports(rng)}
        spec |= random_subset(
            rng, 0.25, clusterIP="None", publishNotReadyAddresses=True, trafficDistribution="PreferClose"
        )
        if "clusterIP" in spec:
            spec |= random_subset(rng, ports=None)
        return create("Service", "web", random_subset(rng, labels={"team": "a"}), spec=spec)

    external = {"type": "ExternalName", "externalName": "example.com", "clusterIP": None, "clusterIPs": None}
    distributions = (None, "PreferClose", "PreferSameZone", "PreferSameNode")
    states = ("ready", "ready", "unready", "failed")
    choices = {
        lambda: [pod(rng.randrange(4))]: 2,
        lambda: [set_pod_state(rng.choice(states), rng.randrange(9))]: 6,
        lambda: [set_pod_state("ready")]: 2,
        lambda: [delete("Pod", rng.randrange(9))]: 3,
        lambda: [PODS_STOP]: 1,
        lambda: [patch_metadata("Pod", rng.randrange(9), labels={"app": rng.choice(("web", "other"))})]: 2,
        lambda: [patch_spec("Service", "web", ports=_ports(rng))]: 2,
        lambda: [patch_spec("Service", "web", selector=rng.choice((None, _SELECTOR, {"app": "other"})))]: 2,
        lambda: [patch_spec("Service", "web", publishNotReadyAddresses=rng.random() < 0.5)]: 1,
        lambda: [patch_spec("Service", "web", trafficDistribution=rng.choice(distributions))]: 2,
        lambda: [patch_metadata("Service", "web", labels={"team": rng.choice(("b", None))})]: 1,
        lambda: [
            rng.choice(
                (
                    delete("Service", "web", random_propagation_policy(rng)),
                    delete_with_finalizer("Service", "web"),
                )
            )
        ]: 1,
        lambda: rng.choice(
            ([remove_finalizers("Service"), service()], [patch_spec("Service", "web", **external)])
        ): 2,
        lambda: [delete("EndpointSlice", rng.randrange(9))]: 1,
    }
    setup = [
        nodes.node(0, {_ZONE: "a"}),
        nodes.node(1, random_subset(rng, 0.7, **{_ZONE: "b"})),
        pod(0),
        pod(1),
    ]
    setup += [set_pod_state("ready", "pod-0"), service()]
    return random_sequence(rng, setup, choices, (*_SLICE_WRITES, "UPDATE-endpoints"))


def mirroring(rng: random.Random) -> Sequence:
    def subset(first: int) -> dict[str, Any]:
        addresses = [
            {"ip": rng.choice((f"10.2.0.{number}", f"10.2.0.{number}", f"fd00::{number}"))}
            | random_subset(rng, 0.2, hostname="host", nodeName="node")
            for number in range(first, first + 3)
        ]
        ready = rng.randint(0, 3)
        ports = [{"name": "http", "port": rng.choice((80, 81)), **random_subset(rng, appProtocol="http")}]
        return {"addresses": addresses[:ready], "notReadyAddresses": addresses[ready:]} | random_subset(
            rng, 0.9, ports=ports
        )

    def subsets() -> list[dict[str, Any]]:
        return [subset(first) for first in rng.sample((1, 4, 7), rng.randint(0, 2))]

    def endpoints() -> Action:
        return create(
            "Endpoints",
            "web",
            random_subset(rng, labels={"a": "b"}, annotations={"c": "d"}),
            subsets=subsets(),
        )

    service = create("Service", "web", spec={"ports": _ports(rng), **random_subset(rng, clusterIP="None")})
    labels = ("team", "endpointslice.kubernetes.io/skip-mirror")
    annotations = ("note", "control-plane.alpha.kubernetes.io/leader")
    values = ("true", None)
    choices = {
        lambda: [Action("patch", "Endpoints", "web", {"subsets": subsets()})]: 6,
        lambda: [patch_metadata("Endpoints", "web", labels={rng.choice(labels): rng.choice(values)})]: 3,
        lambda: [
            patch_metadata("Endpoints", "web", annotations={rng.choice(annotations): rng.choice(values)})
        ]: 2,
        lambda: [patch_spec("Service", "web", selector=rng.choice((None, _SELECTOR)))]: 2,
        lambda: [delete(rng.choice(("Service", "Endpoints", "EndpointSlice")), 0)]: 3,
        lambda: [endpoints()]: 2,
        lambda: [service]: 2,
    }
    return random_sequence(rng, [service, endpoints()], choices, _SLICE_WRITES)
