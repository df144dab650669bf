"""Generates random nodes and pods."""

import random
from typing import Any

ZONE, HOST = "zone", "kubernetes.io/hostname"
type Object = dict[str, Any]


def make_node(rng: random.Random, number: int) -> Object:
    labels = {HOST: f"n{number}"}
    if rng.random() < 0.8:
        labels[ZONE] = rng.choice("abc")
    if rng.random() < 0.5:
        labels["disk"] = rng.choice(["ssd", "hdd"])
    if rng.random() < 0.5:
        labels["cores"] = str(rng.randrange(1, 5))
    effects = ("NoSchedule", "PreferNoSchedule", "NoExecute")
    taints = [
        {"key": rng.choice("tu"), "value": rng.choice("xy"), "effect": rng.choice(effects)}
        for _ in range(rng.choice([0, 0, 1, 2]))
    ]
    spec: Object = {"taints": taints} if taints else {}
    if rng.random() < 0.1:
        spec["unschedulable"] = True
    allocatable = {
        "cpu": rng.choice(["1", "2", "4"]),
        "memory": rng.choice(["1Gi", "4Gi"]),
        "pods": str(rng.randrange(3, 8)),
    }
    if rng.random() < 0.3:
        allocatable["example.com/gpu"] = "2"
    return {
        "metadata": {"name": f"n{number}", "labels": labels},
        "spec": spec,
        "status": {"allocatable": allocatable},
    }


def selector(rng: random.Random) -> Object:
    return {"matchLabels": {"app": rng.choice("pq")}}


def make_pod(rng: random.Random, number: int) -> Object:
    requests = {"cpu": rng.choice(["100m", "500m", "1"]), "memory": rng.choice(["128Mi", "1Gi"])}
    if rng.random() < 0.1:
        requests["example.com/gpu"] = "1"
    container: Object = {"name": "c", "image": "x", "resources": {"requests": requests}}
    if rng.random() < 0.2:
        port: Object = {"hostPort": rng.choice([80, 81]), "protocol": rng.choice(["TCP", "UDP"])}
        if rng.random() < 0.5:
            port["hostIP"] = rng.choice(["127.0.0.1", "10.0.0.1", "0.0.0.0"])
        container["ports"] = [port]
    spec: Object = {"containers": [container]}
    if rng.random() < 0.3:
        spec["nodeSelector"] = {"disk": rng.choice(["ssd", "hdd"])}
    if rng.random() < 0.5:
        spec["tolerations"] = [
            rng.choice(
                [
                    {"operator": "Exists"},
                    {"key": "t", "operator": "Equal", "value": "x"},
                    {"key": "u", "operator": "Exists", "effect": "NoSchedule"},
                ]
            )
        ]
    affinity: Object = {}
    if rng.random() < 0.4:
        expressions = [
            {"key": "cores", "operator": rng.choice(["Gt", "Lt"]), "values": ["2"]},
            {"key": ZONE, "operator": rng.choice(["In", "NotIn"]), "values": ["a", "b"]},
            {"key": "disk", "operator": rng.choice(["Exists", "DoesNotExist"])},
        ]
        fields = [{"key": "metadata.name", "operator": "NotIn", "values": ["n1"]}]
        terms = [{"matchExpressions": [rng.choice(expressions)], "matchFields": rng.choice([[], fields])}]
        affinity["nodeAffinity"] = {
            "requiredDuringSchedulingIgnoredDuringExecution": {
                "nodeSelectorTerms": [*terms, {"matchExpressions": [rng.choice(expressions)]}]
            },
            "preferredDuringSchedulingIgnoredDuringExecution": [
                {"weight": 5, "preference": {"matchExpressions": [rng.choice(expressions)]}}
            ],
        }
    for kind, probability in (("podAffinity", 0.3), ("podAntiAffinity", 0.3)):
        if rng.random() < probability:
            affinity[kind] = {
                "requiredDuringSchedulingIgnoredDuringExecution": [
                    {"labelSelector": selector(rng), "topologyKey": rng.choice([ZONE, HOST])}
                    for _ in range(rng.choice([1, 1, 2]))
                ]
            }
    if affinity:
        spec["affinity"] = affinity
    if rng.random() < 0.4:
        spec["topologySpreadConstraints"] = [
            {
                "maxSkew": rng.choice([1, 2]),
                "topologyKey": rng.choice([ZONE, HOST]),
                "whenUnsatisfiable": "DoNotSchedule",
                "labelSelector": selector(rng),
                "nodeTaintsPolicy": rng.choice(["Honor", "Ignore"]),
                **({"minDomains": 3} if rng.random() < 0.3 else {}),
            }
        ]
    meta: Object = {
        "name": f"p{number}",
        "namespace": rng.choice(["x", "y"]),
        "uid": f"u{number}",
        "labels": {"app": rng.choice("pq")},
    }
    if rng.random() < 0.1:
        meta["deletionTimestamp"] = "2026-01-01T00:00:00Z"
    return {"metadata": meta, "spec": spec}
