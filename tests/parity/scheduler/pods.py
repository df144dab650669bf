"""Generates random pods. ``$S`` stands for the name of the sequence; see ``sequences.py``."""

from random import Random

NODES = ("$S-a", "$S-b", "$S-c", "$S-d")
NAMESPACES = ("$S", "$S-other")
PVCS = ("pvc-0", "pvc-1", "pvc-2")
RESOURCE_CLAIMS = ("claim-0", "claim-1")
APPS = ("web", "db")
ZONE, RACK, HOSTNAME = "$S/zone", "$S/rack", "kubernetes.io/hostname"
GPU = "example.com/gpu"
#: Each node of a sequence has another subset of these images, which breaks ties. The values are in MiB.
IMAGES = {"small:1": 300, "large:1": 1500}
#: Every pod is rejected by this node's taint, so that any new node makes upstream retry it.
TAINTED_NODE = "tainted"
REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
PREFERRED = "preferredDuringSchedulingIgnoredDuringExecution"


def random_labels(rng: Random) -> dict:
    return {"app": rng.choice(APPS), "track": rng.choice(("stable", "canary"))}


def random_toleration(rng: Random) -> dict:
    return rng.choice(
        (
            {"key": "dedicated", "operator": "Exists"},
            {"key": "dedicated", "value": "db"},
            {"key": "dedicated", "value": "web", "effect": "NoSchedule"},
            {"key": "dedicated", "operator": "Exists", "effect": "PreferNoSchedule"},
            {"operator": "Exists", "effect": "NoExecute"},
            {"key": "node.kubernetes.io/unschedulable", "operator": "Exists"},
        )
    )


def _random_requests(rng: Random) -> dict:
    requests = {"cpu": rng.choice(("0", "300m", "700m", "1", "1500m")), "memory": f"{rng.randint(1, 12)}00Mi"}
    return {name: amount for name, amount in requests.items() if rng.random() < 0.8}


def _random_container(rng: Random, name: str, image: str) -> dict:
    container = {"name": name, "image": image, "resources": {"requests": _random_requests(rng)}}
    if rng.random() < 0.08:
        container["resources"]["limits"] = {rng.choice((GPU, "ephemeral-storage")): str(rng.randint(0, 2))}
    return container


def _add_host_port(rng: Random, spec: dict) -> None:
    port = {"containerPort": 80, "hostPort": 80, "protocol": rng.choice(("TCP", "TCP", "UDP"))}
    port["hostIP"] = rng.choice(("", "0.0.0.0", "127.0.0.1", "127.0.0.2"))
    rng.choice(spec["containers"] + spec.get("initContainers", []))["ports"] = [port]


def _add_init_containers(rng: Random, spec: dict) -> None:
    spec["initContainers"] = [
        _random_container(rng, f"init-{index}", "init") for index in range(rng.randint(1, 2))
    ]
    for container in spec["initContainers"]:
        if rng.random() < 0.5:
            container["restartPolicy"] = "Always"


def _add_pod_level_resources(rng: Random, spec: dict) -> None:
    requests = rng.choice(({"cpu": "2"}, {"memory": "3Gi"}, {"cpu": "1500m", "memory": "2Gi"}))
    spec["resources"] = {"requests": requests}
    spec["schedulerName"] = "no-resource-score"  # Upstream scores this pod by its containers' requests.
    for container in spec["containers"][1:] + spec.get("initContainers", []):
        container["resources"]["requests"] = {}


def _random_node_selector_term(rng: Random) -> dict:
    return rng.choice(
        (
            {"key": ZONE, "operator": rng.choice(("In", "NotIn")), "values": [rng.choice("xy")]},
            {"key": RACK, "operator": rng.choice(("Exists", "DoesNotExist"))},
            {"key": RACK, "operator": rng.choice(("Gt", "Lt")), "values": [str(rng.randint(0, 3))]},
        )
    )


def _add_node_affinity(rng: Random, spec: dict) -> None:
    def node_name_requirement(node: str, operator: str = "In") -> dict:
        return {"key": "metadata.name", "operator": operator, "values": [node]}

    def term() -> dict:
        return {"matchExpressions": [_random_node_selector_term(rng) for _ in range(rng.randint(1, 2))]}

    by_name = {"matchFields": [node_name_requirement(rng.choice(NODES), rng.choice(("In", "In", "NotIn")))]}
    spec["affinity"]["nodeAffinity"] = rng.choice(
        (
            {REQUIRED: {"nodeSelectorTerms": [term() for _ in range(rng.randint(1, 2))]}},
            {
                REQUIRED: {
                    "nodeSelectorTerms": [by_name, {"matchFields": [node_name_requirement(TAINTED_NODE)]}]
                }
            },
            {PREFERRED: [{"weight": rng.randint(1, 100), "preference": term()} for _ in range(2)]},
        )
    )


def _random_label_selector(rng: Random) -> dict:
    operator = rng.choice(("In", "NotIn"))
    return rng.choice(
        (
            {"matchLabels": {"app": rng.choice(APPS)}},
            {"matchLabels": {"app": rng.choice(APPS)}},
            {"matchExpressions": [{"key": "app", "operator": operator, "values": [rng.choice(APPS)]}]},
            {"matchExpressions": [{"key": "app", "operator": "Exists"}]},
            {},
        )
    )


def _random_pod_affinity_term(rng: Random) -> dict:
    term = {"labelSelector": _random_label_selector(rng), "topologyKey": rng.choice((ZONE, RACK, HOSTNAME))}
    return term | rng.choice(
        (
            {},
            {},
            {"namespaces": list(NAMESPACES)},
            {"namespaceSelector": {"matchLabels": {"team": "$S"}}},
            {rng.choice(("matchLabelKeys", "mismatchLabelKeys")): ["track"]},
        )
    )


def _add_pod_affinity(rng: Random, spec: dict) -> None:
    terms = [_random_pod_affinity_term(rng) for _ in range(rng.choice((1, 1, 2)))]
    weighted = [{"weight": rng.randint(1, 100), "podAffinityTerm": term} for term in terms]
    kind = rng.choice(("podAffinity", "podAntiAffinity"))
    spec["affinity"][kind] = rng.choice(({REQUIRED: terms}, {PREFERRED: weighted}))


def _add_topology_spread(rng: Random, spec: dict) -> None:
    spec["topologySpreadConstraints"] = []
    for key in rng.sample((ZONE, RACK, HOSTNAME), rng.randint(1, 2)):
        action = rng.choice(("DoNotSchedule", "DoNotSchedule", "ScheduleAnyway"))
        options = [{}, {"nodeTaintsPolicy": "Honor"}, {"matchLabelKeys": ["track"]}]
        if key != HOSTNAME:  # Otherwise the nodes of other sequences would count.
            options.append({"nodeAffinityPolicy": "Ignore"})
        if action == "DoNotSchedule":
            options.append({"minDomains": 3})
        constraint = {"topologyKey": key, "whenUnsatisfiable": action, "maxSkew": rng.choice((1, 1, 2))}
        constraint["labelSelector"] = _random_label_selector(rng)
        spec["topologySpreadConstraints"].append(constraint | rng.choice(options))


def _add_volumes(rng: Random, spec: dict) -> None:
    names = rng.sample(PVCS, rng.choice((1, 1, 2)))
    spec["volumes"] = [{"name": name, "persistentVolumeClaim": {"claimName": name}} for name in names]


def _add_resource_claim(rng: Random, spec: dict) -> None:
    spec["resourceClaims"] = [{"name": "device", "resourceClaimName": rng.choice(RESOURCE_CLAIMS)}]


def random_pod(rng: Random, name: str, emphasis: str) -> dict:
    """Returns a pod that only the sequence's nodes can run. ``emphasis`` names a feature that is frequent."""
    first, second = IMAGES
    spec = {
        "containers": [
            _random_container(rng, "main", first),
            {"name": "helper", "image": second, "resources": {}},
        ],
        "nodeSelector": {"sequence": "$S"},
        "affinity": {},
        "tolerations": [],
        "schedulerName": rng.choice(("default-scheduler", "default-scheduler", "most-allocated", "ratio")),
    }
    features = (
        ("resources", 0.2, _add_init_containers),
        ("resources", 0.05, _add_pod_level_resources),
        ("resources", 0.05, lambda *_: spec.update(runtimeClassName="with-overhead")),
        ("resources", 0.1, _add_host_port),
        ("nodes", 0.3, lambda *_: spec["tolerations"].append(random_toleration(rng))),
        ("nodes", 0.15, _add_node_affinity),
        ("affinity", 0.15, _add_pod_affinity),
        ("spread", 0.1, _add_topology_spread),
        ("volumes", 0.03, _add_volumes),
        ("devices", 0, _add_resource_claim),
        ("", 0.05, lambda *_: spec.update(schedulingGates=[{"name": "example.com/gate"}])),
    )
    for feature, probability, add in features:
        if rng.random() < probability + (0.5 if feature == emphasis else 0):
            add(rng, spec)
    if emphasis == "preemption":
        spec["containers"][0]["resources"]["requests"]["cpu"] = rng.choice(("900m", "1200m", "1500m"))
    if rng.random() < (0.8 if emphasis == "preemption" else 0.4):
        spec["priorityClassName"] = rng.choice(("low", "medium", "high", "high-without-preemption"))
    namespace = NAMESPACES[emphasis == "affinity" and rng.random() < 0.3]
    metadata = {"name": name, "namespace": namespace, "labels": random_labels(rng)}
    if rng.random() < 0.1:
        metadata["finalizers"] = ["example.com/hold"]
    return {"metadata": metadata, "spec": spec}
